#!/bin/sh
# msgspec 0.23.0 with attrs 25.3.0: a field whose name begins with an underscore is encoded for a dataclass
# and silently left out for an attrs class. msgspec.inspect lists it for both, and the decoder reads it.
# Seen: Data(_balance=3) arrives with 3, Attrs(_balance=3) with its default 0.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q msgspec==0.23.0 attrs==25.3.0
"$work/venv/bin/python" - <<'PY'
import dataclasses

import attrs
import msgspec


@dataclasses.dataclass
class Data:
    _balance: int = 0


@attrs.define
class Attrs:
    _balance: int = 0


for cls, expected in ((Data, 3), (Attrs, 0)):
    assert [field.name for field in msgspec.inspect.type_info(cls).fields] == ["_balance"]
    assert msgspec.convert({"_balance": 3}, cls)._balance == 3
    arrived = msgspec.msgpack.decode(msgspec.msgpack.encode(cls(3)), type=cls)
    print(cls(3), "arrives as", arrived)
    assert arrived._balance == expected
PY
