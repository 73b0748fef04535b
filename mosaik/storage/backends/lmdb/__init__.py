"""The LMDB backend: the engine, and the checks that run before LMDB opens its file."""
