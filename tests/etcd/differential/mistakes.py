"""JSON requests with one doubtful value. etcd refuses most of them, and gives the others a meaning."""

from collections.abc import Iterator
from typing import Final

_WRONG: Final = ("1.5", "NaN", '"text!"', "'a'", "[[]]")
_BYTES: Final = (
    *('"10.0.0.1:80"', '"{}"', '"YQ"', '"YQ="', '"YQ==="', '"YWFh="', '"===="', '"YQ==YQ=="'),
    *('"-_-_"', '"Y Q=="', r'"\u00e9"', "1", "true", "{}", "[300]", "[true]", '["YQ=="]'),
    *('"YR=="', r'"Y\r\nQ==\n"', "[97]", "null"),
)
_INTEGERS: Final = (
    *("1.0", "1e2", '"1e2"', '"+1"', '"01"', '"0x1"', '"1_0"', '""', "true", "[]", str(2**63)),
    *('"1"', '" 1"', "-0", "null"),
)
_FLAGS: Final = ('"true"', "1", "0", '""', "True", "true", "null")
_ENUMS: Final = ('"not_equal"', '"mod"', '"1"', '""', "1.0", "true", str(2**32), "1", "null")
_GUARDED: Final = '{"compare": %s, "success": [{"request_put": {"key": "L2E="}}]}'
#: A path, a body with a gap, and what goes into the gap besides `_WRONG`.
_TEMPLATES: Final[tuple[tuple[str, str, tuple[str, ...]], ...]] = (
    ("kv/put", '{"key": "L2E=", "value": %s, "prev_kv": true}', _BYTES),
    ("kv/range", '{"key": "AA==", "range_end": "L2I=", "limit": %s}', _INTEGERS),
    ("kv/range", '{"key": "L2E=", "countOnly": %s}', _FLAGS),
    ("kv/txn", _GUARDED % '[{"key": "L2E=", "result": %s}]', _ENUMS),
    ("kv/txn", _GUARDED % '[{"key": "L2E=", "target": %s}]', _ENUMS),
    ("kv/txn", _GUARDED, ("{}", '""', '[""]', '{"key": "L2E="}', "null")),
    ("kv/txn", '{"success": [{"request_txn": %s}]}', ("[]", '""', "{}")),
    ("kv/txn", "%s", ("[]", '""', '{"success": [],}', "null", " ")),
    ("watch", '{"create_request": {"key": "L2E=", "filters": %s}}', ('["noput"]', '"NOPUT"')),
    ("lease/keepalive", '{"ID": %s}', ()),
    ("lock/lock", '{"name": "L2E=", "lease": %s}', ("999",)),
)


def mistakes() -> Iterator[tuple[str, str]]:
    """Yield the path and the body of each request."""
    for path, body, values in _TEMPLATES:
        for value in (*_WRONG, *values):
            yield f"/v3/{path}", body % value
