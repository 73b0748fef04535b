"""Everything that differs between Linux, macOS and Windows. Nothing here is public API.

The rest of the library makes no call that one of these systems lacks, or that means something else there.
A lint rule (``banned-api`` in pyproject.toml) enforces that.

A feature is detected at run time where possible, because builds of Python for one system differ too.
A test of `sys.platform` is for differences in meaning, and for the type checkers.
"""
