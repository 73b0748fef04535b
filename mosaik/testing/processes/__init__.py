"""Clusters of real node processes, with network and disk fault injection.

`cluster` is the entry point. The public names are exported by `mosaik.testing`.
"""
