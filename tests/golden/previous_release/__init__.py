"""The previous release, from the git history, beside the working tree.

`machines` and `client` run under both, so they use only the public API of the previous release.
"""
