"""Convert the idempotency keys of a log."""

from typing import Final

from mosaik.primitives.session_header import NO_SCOPE, stamp_of

#: Where the hash of the key ends in a session header.
_END_OF_KEY: Final = 50


def with_scope(payload: bytes) -> bytes:
    """Return an old payload that has a key and no effects, with a header that says it has no scope."""
    end = len(stamp_of(payload)) + _END_OF_KEY
    return payload[:end] + NO_SCOPE + payload[end:]
