"""Validate and hash idempotency keys. A group stores only the hashes.

A caller passes either a plain key or a pair ``(scope, key)``. The *scope*, such as a user's id, keeps equal
keys of different users apart.

A plain key is hashed with BLAKE3. A key with a scope is hashed in BLAKE3's keyed mode, with the hash of the
scope as the secret. The two modes are separate domains, so a plain key never has the hash of a pair. No
separator joins the two parts, so two different pairs never give the same input to the hash. These hashes are
part of the log format.
"""

from collections.abc import Sequence
from typing import Final, cast
from uuid import UUID

from blake3 import blake3

from mosaik.errors import InvalidIdempotencyKey
from mosaik.primitives.session_header import KEY_SIZE, NO_SCOPE, SCOPE_SIZE

type _Part = str | int | UUID
#: A key, or a scope and a key.
type IdempotencyKey = _Part | tuple[_Part, _Part]

#: Limit: An idempotency key, or its scope
#: Value: {_MAX_LENGTH} characters
#: Beyond it: `InvalidIdempotencyKey`, and status 400
#: Remedy: Use a UUID or a hash.
_MAX_LENGTH: Final = 1024
_MAX_NUMBER: Final = 10 ** (_MAX_LENGTH - 1)
_SHORTEN: Final = "Pass a shorter one, or a hash of it"
_IF_MISSING: Final = {
    "key": "Require a key from the caller, or pass idempotency_key=None to use none",
    "scope": "Pass the caller's id as the scope, or the key without a scope",
}


def hash_key(key: object) -> bytes:
    """Return the hash of an idempotency key, followed by the hash of its scope.

    `key` is a plain key or the pair ``(scope, key)``. A plain key gets `NO_SCOPE` as the second hash. Raise
    `InvalidIdempotencyKey` if `key` is invalid.
    """
    if not isinstance(key, tuple | list):  # JSON turns a pair into a list.
        return blake3(_encode(key, "key")).digest(KEY_SIZE) + NO_SCOPE
    parts = cast("Sequence[object]", key)
    if len(parts) != 2:
        raise InvalidIdempotencyKey(
            "idempotency_key must be a key or the pair (scope, key). Join further parts into one of these"
        )
    secret = blake3(_encode(parts[0], "scope")).digest()
    return blake3(_encode(parts[1], "key"), key=secret).digest(KEY_SIZE) + secret[:SCOPE_SIZE]


def _encode(part: object, name: str) -> bytes:
    """Return a key or a scope as UTF-8. An int or a UUID gives the same bytes as its `str` does."""
    if isinstance(part, UUID):
        part = str(part)
    elif isinstance(part, int) and not isinstance(part, bool):
        if abs(part) >= _MAX_NUMBER:  # `str` refuses a very long number.
            raise _invalid(name, "has too many digits", _SHORTEN)
        part = str(int(part))
    if isinstance(part, str) and 0 < len(part) <= _MAX_LENGTH:
        return part.encode(errors="surrogatepass")
    if part is None or part == "":
        raise _invalid(name, f"is {part!r}", _IF_MISSING[name])
    if isinstance(part, str):
        raise _invalid(name, f"has {len(part):,} characters", _SHORTEN)
    raise _invalid(name, f"is of type {type(part).__name__}", "Pass its id or its text")


def _invalid(name: str, problem: str, remedy: str) -> InvalidIdempotencyKey:
    return InvalidIdempotencyKey(
        f"the {name} in idempotency_key {problem}, but must be a str of 1 to {_MAX_LENGTH:,} "
        f"characters, an int or a UUID. {remedy}"
    )
