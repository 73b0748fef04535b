"""Fuzzers for every decoder of bytes from the network or from disk. Run them with ``python -m
tests.fuzz``.

Any input must yield a value or a `MosaikError`, within bounded time and memory. A decoded value
must survive a round trip through its encoder.
"""
