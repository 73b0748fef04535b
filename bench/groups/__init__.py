"""Three members of mosaik or etcd under the same load from a fourth process."""
