"""A `PlainCodec` skips the checks and conversions of a `Codec`, so its type must need none."""

import gc
from importlib import import_module
from pathlib import Path
from typing import Any, cast

import mosaik
from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.encoding.conversion import from_wire, to_wire
from mosaik.encoding.type_info import type_info
from mosaik.encoding.wire_type import wire_type


def test_types_of_all_plain_codecs_are_valid_and_need_no_conversion() -> None:
    root, types = Path(mosaik.__file__).parent, list[Any]()
    for path in root.rglob("*.py"):
        if "PlainCodec" in path.read_text():
            module = import_module(".".join(path.relative_to(root.parent).with_suffix("").parts))
            values = [*vars(module).values(), *gc.get_referents(*vars(module).values())]
            types += [cast("Any", each).of for each in values if type(each) is PlainCodec]
    assert len(types) > 30
    for of in types:
        Codec[Any](of)
        assert wire_type(of) == of
        assert to_wire(type_info(of)) is from_wire(type_info(of)) is None
