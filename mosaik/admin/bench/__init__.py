"""The benchmark of log stores behind ``mosaik storage bench``."""
