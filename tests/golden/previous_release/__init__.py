"""A rolling upgrade between two releases, each in processes of its own. `releases` says which two.

`machines` and `client` run under both, so they use only the public API of the older one.
"""
