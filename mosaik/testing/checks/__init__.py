"""Checks on a test cluster: replicas agree, and no acknowledged command is lost.

The public names are exported by `mosaik.testing`.
"""
