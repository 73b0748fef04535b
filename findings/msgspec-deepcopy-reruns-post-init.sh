#!/bin/sh
# msgspec 0.23.0: copy.deepcopy and pickle run __post_init__ of a Struct again, while copy.copy does not.
# For a dataclass, none of the three does. A field that __post_init__ sets is therefore reset in a deep copy.
# Seen: with left=3 and a __post_init__ that sets left=10, the copies have 3, 10, 10; a dataclass's 3, 3, 3.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q msgspec==0.23.0
"$work/venv/bin/python" - <<'PY'
import copy
import dataclasses
import pickle

import msgspec


class Struct(msgspec.Struct):
    total: int
    left: int = 0

    def __post_init__(self):
        self.left = self.total


@dataclasses.dataclass
class Data:
    total: int
    left: int = 0

    def __post_init__(self):
        self.left = self.total


for cls, expected in ((Struct, [3, 10, 10]), (Data, [3, 3, 3])):
    value = cls(10)
    value.left = 3
    seen = [each.left for each in (copy.copy(value), copy.deepcopy(value), pickle.loads(pickle.dumps(value)))]
    print(cls.__name__, "copy, deepcopy, pickle:", seen)
    assert seen == expected
PY
