"""Three members ship a continuous backup to an S3 server through faults, and restores equal a model."""
