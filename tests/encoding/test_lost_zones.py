"""Outside a `Machine`, the sender refuses a `time` whose zone the encoding would lose."""

from dataclasses import dataclass
from datetime import UTC, time, timedelta, timezone
from typing import NamedTuple, TypedDict
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest

from mosaik.collections import Dict
from mosaik.encoding import codec as codec_module
from mosaik.encoding.codec import Codec
from mosaik.errors import CodecError
from mosaik.machines import Map
from tests.support.fakes import KEY, fast
from tests.support.members import SERVING

ZONED = time(9, tzinfo=ZoneInfo("Europe/Berlin"))
ODD = time(9, tzinfo=timezone(timedelta(seconds=3620)))
KEPT = [time(9), time(9, tzinfo=UTC), time(9, tzinfo=timezone(timedelta(hours=2)))]


@dataclass
class Hours:
    opens: time
    next: "Hours | None" = None


class Open(msgspec.Struct, tag=True):
    at: time


class Close(msgspec.Struct, tag=True):
    names: list[str]


class Model(pydantic.BaseModel):
    at: time


@attrs.define
class Private:
    _at: time


class Row(NamedTuple):
    at: time


class Entry(TypedDict):
    at: time


HOLDERS = {
    "alone": (time | None, lambda it: it),
    "list": (list[tuple[int, time]], lambda it: [(1, time(1)), (2, it)]),
    "set": (frozenset[time], lambda it: frozenset([it])),
    "key": (dict[time, int], lambda it: {it: 1}),
    "recursive": (Hours, lambda it: Hours(time(1), Hours(it))),
    "dict for a record": (Hours, lambda it: {"opens": it}),
    "union": (Open | Close, Open),
    "many records": (list[Open], lambda it: [*[Open(time(1))] * 9, Open(it)]),
    "model": (Model, lambda it: Model(at=it)),
    "attrs": (Private, Private),
    "named tuple": (Row, Row),
    "typed dict": (Entry, lambda it: {"at": it}),
}


@pytest.mark.parametrize("name", HOLDERS)
def test_time_is_refused_at_any_depth_only_if_its_zone_would_be_lost(name):
    of, hold = HOLDERS[name]
    codec = Codec(of)
    for value in (hold(ZONED), hold(ODD)):
        with pytest.raises(CodecError):
            codec.encode_checked(value)
    with pytest.raises(CodecError, match="09:00:00 would lose its zone Europe/Berlin; pass"):
        codec.validate([hold(ZONED)], [codec.encode(hold(ZONED))])
    for value in map(hold, KEPT):
        assert codec.encode_checked(value) == codec.encode(value)


def test_value_whose_class_cannot_hold_a_time_is_not_searched(monkeypatch):
    codecs = Codec(Close), Codec(Open | Close)
    monkeypatch.setattr(codec_module, "sent_parts", None)
    for codec in codecs:
        codec.encode_checked(Close(["a"]))


async def test_member_and_client_refuse_the_command(members):
    member = await members.start(SERVING, machine=Map(str, time))
    async with member.client(Map(str, time)) as client:
        for handle in (member.group, client):
            with pytest.raises(CodecError, match="would lose its zone"):
                await handle.execute(Map.Insert("a", ZONED))
            with pytest.raises(CodecError, match="would lose its zone"):
                await handle.execute_many([Map.Insert("b", time(1)), Map.Insert("a", ZONED)])
        assert await client.query(Map.Size()) == 0


async def test_collection_refuses_the_write(members):
    member = await members.add(network={"name": "app"})
    consensus = fast(bootstrap_expect=1, bootstrap_delay=0.01)
    async with Dict.writer(member.network, "h", str, Hours, key=KEY, consensus=consensus) as hours:
        await hours.insert("a", Hours(KEPT[2]))
        with pytest.raises(CodecError, match="would lose its zone"):
            await hours.insert("a", Hours(ZONED))
        assert str(hours["a"].opens) == "09:00:00+02:00"
