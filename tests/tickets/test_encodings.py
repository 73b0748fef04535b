"""Strict and canonical JSON, and base64url."""

import json
import math
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.tickets.strict_json import MAX_DEPTH, canonical_json, parse_strict_object
from mosaik.tickets.token import decode_base64url
from tests.tickets.forge import b64

PLAIN = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(10**63), 10**63)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(st.characters(codec="utf-8")),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.dictionaries(st.text(st.characters(codec="utf-8")), inner, max_size=4)
    ),
    max_leaves=12,
)


@pytest.mark.slow
@settings(deadline=None)
@given(st.dictionaries(st.text(st.characters(codec="utf-8")), PLAIN, max_size=4))
def test_canonical_json_round_trips(value: dict[str, Any]) -> None:
    text = canonical_json(value)
    assert parse_strict_object(text.encode()) == value
    assert canonical_json(json.loads(text)) == text
    assert parse_strict_object(json.dumps(value, indent=1, ensure_ascii=False).encode()) == value


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("raw", "reason"),
    [
        (b'{"a":1,"a":2}', "twice"),
        (b'{"a":1,"\\u0061":2}', "twice"),
        (b'{"x":{"a":1,"a":1}}', "twice"),
        (b'{"x":[{"a":1,"a":1}]}', "twice"),
        (b'{"a":NaN}', "not a JSON number"),
        (b'{"a":Infinity}', "not a JSON number"),
        (b'{"a":-Infinity}', "not a JSON number"),
        (b'{"a":1e999}', "not a JSON number"),
        (b'{"a":-1e999}', "not a JSON number"),
        (b'{"a":' + b"9" * 65 + b"}", "digits"),
        (b'{"a":' + b"9" * 5000 + b"}", "digits"),
        (b'{"a":"\\ud800"}', "surrogate"),
        (b'{"\\udfff":1}', "surrogate"),
        (b'{"a":"\xff"}', "UTF-8"),
        (b"\xef\xbb\xbf{}", "not JSON"),
        (b"[]", "not a JSON object"),
        (b'"text"', "not a JSON object"),
        (b"1", "not a JSON object"),
        (b"", "not JSON"),
        (b"{", "not JSON"),
        (b"{}{}", "not JSON"),
        (b"{'a':1}", "not JSON"),
        (b'{"a":01}', "not JSON"),
        (b'{"a":1,}', "not JSON"),
        (b'{"a":"\n"}', "not JSON"),
        (b'{"a":' + b"[" * MAX_DEPTH + b"]" * MAX_DEPTH + b"}", "deep"),
        (b"[" * 10**5, "deep"),
        (b'{"a":' * 10**5, "deep"),
    ],
)
def test_strict_parser_rejects_ambiguous_json(raw: bytes, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        parse_strict_object(raw)


def test_parse_error_does_not_contain_input() -> None:
    with pytest.raises(ValueError) as error:
        parse_strict_object(b'{"k": "a secret",')
    assert error.value.__cause__ is None
    assert "secret" not in str(error.value)
    assert type(error.value) is ValueError


def nested(depth: int) -> Any:
    value: Any = 1
    for _ in range(depth):
        value = [value]
    return value


@pytest.mark.parametrize(
    "wrong",
    [
        math.nan,
        math.inf,
        {1: "a"},
        {"a": {None: 1}},
        b"bytes",
        {1, 2},
        object(),
        "\ud800",
        {"\ud800": 1},
        [10**64],
        nested(MAX_DEPTH + 1),
        nested(10**5),
    ],
    ids=range(12),
)
def test_canonical_json_rejects_unrepresentable_values(wrong: Any) -> None:
    with pytest.raises(ValueError):
        canonical_json(wrong)


def test_canonical_json_distinguishes_similar_values() -> None:
    values: list[Any] = [
        1,
        1.0,
        True,
        "1",
        [1],
        [[1]],
        None,
        "null",
        {},
        [],
        "",
        {"1": 1},
        0,
        False,
    ]
    assert len({canonical_json(value) for value in values}) == len(values)
    assert canonical_json({"b": 1, "a": (1, 2)}) == '{"a":[1,2],"b":1}'
    assert canonical_json(nested(MAX_DEPTH))


@settings(deadline=None)
@given(st.binary(max_size=40))
def test_base64url_round_trips_without_padding(raw: bytes) -> None:
    assert decode_base64url(b64(raw)) == raw


@pytest.mark.parametrize(
    "text", ["A", "AB", "AAB", "AA==", "AA=", "A A", "A+A/", "AAAA\n", "é", "AAAAA"]
)
def test_base64url_rejects_non_canonical_text(text: str) -> None:
    with pytest.raises(ValueError, match="base64url"):
        decode_base64url(text.encode())
