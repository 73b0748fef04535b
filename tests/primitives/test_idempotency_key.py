"""The hashes of an idempotency key and its scope, and the values that are refused."""

from enum import IntEnum, StrEnum
from uuid import UUID

import pytest

from mosaik.errors import InvalidIdempotencyKey
from mosaik.primitives.idempotency_key import hash_key
from mosaik.primitives.session_header import KEY_SIZE, NO_SCOPE, SessionHeader, SessionId, unwrap


class Number(IntEnum):
    SEVEN = 7


class Text(StrEnum):
    SEVEN = "7"


def header_of(key: object) -> SessionHeader:
    header, command = unwrap(SessionId(1, 2).header(3, 4, hash_key(key) + b"8 bytes.") + b"command")
    assert header is not None
    assert (header.key[-8:], command) == (b"8 bytes.", b"command")
    return header


def test_hashes_of_a_pair_are_as_stored() -> None:
    assert hash_key(("ann", "a")).hex() == "bb0ce67a13ac39350e450ec15e6f7e51e8ff67337868178e"


def test_texts_and_pairs_with_the_same_characters_are_different_keys() -> None:
    texts = ["c", "abc", "a/b/c", "a\0c", "('a', 'c')", "\ud800", "?"]
    pairs = [("a", "c"), ("c", "a"), ("a", "bc"), ("ab", "c"), ("a/b", "c"), ("a", "b/c")]
    assert len({header_of(each).key[:KEY_SIZE] for each in texts + pairs}) == len(texts + pairs)


def test_scope_in_the_header_depends_only_on_the_scope() -> None:
    assert header_of("a").scope == NO_SCOPE
    assert header_of(("ann", "a")).scope == header_of(("ann", "b")).scope != NO_SCOPE
    assert header_of(("ann", "a")).scope != header_of(("bob", "a")).scope


@pytest.mark.parametrize(
    ("part", "text"),
    [
        (0, "0"),
        (Number.SEVEN, "7"),
        (Text.SEVEN, "7"),
        (UUID(int=10), "00000000-0000-0000-0000-00000000000a"),
    ],
    ids=["zero", "IntEnum", "StrEnum", "UUID"],
)
def test_number_or_uuid_equals_its_text(part: object, text: str) -> None:
    assert hash_key(part) == hash_key(text)
    assert hash_key((part, part)) == hash_key([text, text]) == hash_key((text, text))


@pytest.mark.parametrize(
    ("key", "message"),
    [
        (("ann", None), "the key .* is None.*idempotency_key=None"),
        ((None, "a"), "the scope .* is None.*without a scope"),
        ("", "the key .* is ''"),
        (("", "a"), "the scope .* is ''"),
        (("ann", "a" * 1025), "the key .* has 1,025 characters.*shorter"),
        ((object(), "a"), "the scope .* of type object.*its id"),
        (b"a", "of type bytes"),
        (True, "of type bool"),
        (1.0, "of type float"),
        (("ann", 10**5000), "the key .* has too many digits"),
        ((("a", "b"), "c"), "the scope .* of type tuple"),
        (("a",), "the pair"),
        (("a", "b", "c"), "the pair"),
    ],
)
def test_unusable_key_is_refused_with_a_remedy(key: object, message: str) -> None:
    with pytest.raises(InvalidIdempotencyKey, match=message):
        hash_key(key)
