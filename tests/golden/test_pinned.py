"""Bytes that nodes exchange or store, and that the recorded listings do not sample.

They are written out here, because no later release may change them.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Final
from unittest.mock import Mock
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest

from mosaik.discovery import mdns
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.position import Cursor, Index, Term
from mosaik.protocol.clients.lanes import Lanes
from mosaik.replica.bonds.schemas import SchemaCheck
from mosaik.replica.sessions.keys.table import KeyRow, KeyTable
from mosaik.state_machine.values.result_codec import ResultCodec
from mosaik.state_machine.values.sets import StableFrozenSet, StableSet
from mosaik.state_machine.values.shapes import STANDARD
from mosaik.state_machine.values.table import Table
from mosaik.storage.data_dir.retired_keys import KeyFloor
from mosaik.storage.data_dir.unrestored import Unrestored

#: Snapshots and results hold a value in the same form.
_VALUES: Final[list[tuple[Any, str]]] = [
    (-(2**70), "91c70901c00000000000000000"),
    ("é\ud800", "91c70502c3a9eda080"),
    ((None, True, 1.5, b"x"), "959204c40d96a57475706c65a12e9090c2c2c0c3cb3ff8000000000000c40178"),
    ([1], "929201c40c96a46c697374a12e9090c3c201"),
    (bytearray(b"x"), "929201c41196a9627974656172726179a12e9090c3c2c40178"),
    (deque([1], maxlen=2), "939202c40d96a56465717565a12e9090c3c20102"),
    ({2, 1}, "939202c40b96a3736574a12e9090c3c20102"),
    (frozenset({1}), "929201c41196a966726f7a656e736574a12e9090c2c201"),
    (StableSet({1}), "929201c41196a9537461626c65536574a12e9090c3c201"),
    (StableFrozenSet({1}), "929201c41796af537461626c6546726f7a656e536574a12e9090c2c201"),
    ({"b": 1, "a": 2}, "959204c40c96a464696374a12e9090c3c2a162a1610102"),
    (OrderedDict(a=1), "939202c41396ab4f72646572656444696374a12e9090c3c2a16101"),
    (
        defaultdict(int, a=1),
        "949203c41396ab64656661756c7464696374a12e9090c3c2a161019200c40a96a3696e74a09090c2c3",
    ),
    (Counter("a"), "939202c40f96a7436f756e746572a12e9090c3c2a16101"),
    (Table({"a": 1}), "939202c40d96a55461626c65a12e9090c3c2a16101"),
    (date(2026, 1, 2), "929201c40c96a464617465a12e9090c2c2ce000b4922"),
    (
        datetime(2026, 1, 2, 3, 4, 5, 6, tzinfo=UTC),
        "989203c41096a86461746574696d65a12e9090c2c2ba323032362d30312d30325430333a30343a30352e3030"
        "303030369201c41096a874696d657a6f6e65a12e9090c2c29203c41196a974696d6564656c7461a12e9090c2"
        "c200000000",
    ),
    (
        time(3, 4, 5, 6, fold=1),
        "949203c40c96a474696d65a12e9090c2c2af30333a30343a30352e303030303036c001",
    ),
    (timedelta(1, 2, 3), "949203c41196a974696d6564656c7461a12e9090c2c2010203"),
    (
        timezone(timedelta(hours=1), "A"),
        "969202c41096a874696d657a6f6e65a12e9090c2c29203c41196a974696d6564656c7461a12e9090c2c200cd"
        "0e1000a141",
    ),
    (ZoneInfo("UTC"), "929201c41096a85a6f6e65496e666fa12e9090c2c2a3555443"),
    (Decimal("1.50"), "929201c40f96a7446563696d616ca12e9090c2c2a4312e3530"),
    (
        UUID(int=1),
        "929201c40c96a455554944a12e9090c2c2d92030303030303030303030303030303030303030303030303030"
        "30303030303031",
    ),
    (msgspec.UNSET, "919200c41196a9556e73657454797065a12e9090c2c2"),
    (msgspec.msgpack.Ext(5, b"x"), "939202c40b96a3457874a12e9090c2c205c40178"),
    (
        Digest.from_bytes(b"\1" * 32),
        "929201c40e96a6446967657374a12e9090c2c2c4200101010101010101010101010101010101010101010101"
        "010101010101010101",
    ),
    (
        PeerId.from_bytes(b"\1" * 32),
        "929201c40e96a6506565724964a12e9090c2c2c4200101010101010101010101010101010101010101010101"
        "010101010101010101",
    ),
    (Index(1), "929201c40d96a5496e646578a12e9090c2c201"),
    (Term(2), "929201c40c96a45465726da12e9090c2c202"),
    (
        Cursor(Term(2), Index(1)),
        "959202c42496a6437572736f72a12e92a47465726da5696e64657892a47465726da5696e646578c2c29201c4"
        "0c96a45465726da12e9090c2c2029201c40d96a5496e646578a12e9090c2c201",
    ),
]


@pytest.mark.parametrize(("value", "digits"), _VALUES, ids=[type(it).__name__ for it, _ in _VALUES])
def test_value_keeps_its_bytes(value: Any, digits: str) -> None:
    codec = ResultCodec([])
    restored = codec.decode(bytes.fromhex(digits))
    assert (type(restored), restored) == (type(value), value)
    assert codec.encode(value).hex() == digits


def test_every_standard_class_has_a_pinned_value() -> None:
    assert set(STANDARD) <= {type(value).__name__ for value, _ in _VALUES}


def test_schema_keeps_its_digest_in_the_handshake() -> None:
    check = SchemaCheck([(("place.item", "str"),)], lambda: (b"", 1), auto_upgrade=True)
    assert [each.hex() for each in check.info().digests] == ["3aa33461cb0a8bcc"]


async def test_lanes_confirm_received_bytes_in_big_endian() -> None:
    link = Mock()
    lanes = Lanes(link, Mock())
    link.on_frame(bytes(9) + b"abc")
    lanes.send(b"!")
    assert link.send.call_args.args[0].hex() == "00000000000000000321"


def test_mdns_announcement_keeps_its_names() -> None:
    search = mdns.Mdns(Digest("golden"))
    search.record("name", {"peer": "01" * 32, "a0": "10.0.0.1:4433"})
    assert search.hints == {PeerId.from_bytes(b"\1" * 32): ("10.0.0.1:4433",)}
    assert (mdns.SERVICE, search._prefix) == ("_mosaik._tcp.local.", "7981345a67f2a434")


#: The rows of a snapshot with three idempotency keys. The first two, and their results, are in pages.
_KEY_ROWS: Final = (
    "9496080000ff9195cd03e8cd0bb80381a3616e6e0381c40b7373737373737373616e6e0300960a0002cd07d0c450"
    "01010101010101010101010101010101010101010101010100000000000003e80000000000000028020202020202"
    "02020202020202020202020202020202020200000000000007d00000000000000050c2960b0002cd07d0c41228b5"
    "2ffd200949000092c402a131c402a132c29509cd0bb81ec428030303030303030303030303030303030303030303"
    "0303030000000000000bb8000000000000007891c402a133"
)


def test_pages_of_idempotency_keys_give_their_indices_and_results() -> None:
    table = KeyTable()
    table.load(iter(msgspec.msgpack.decode(bytes.fromhex(_KEY_ROWS), type=list[KeyRow])))
    for number in (1, 2, 3):
        hashes = bytes([number]) * 24
        use = table.find(hashes, 3000)
        assert use is not None
        assert use[:3] == (hashes, 1000 * number, 10 * number)
        assert table.result(use) == msgspec.msgpack.encode(str(number))


def test_data_directory_keeps_the_paths_of_retired_keys_and_unrestored_groups(
    tmp_path: Path,
) -> None:
    group = bytes(range(32))
    (tmp_path / "retired-keys/18191a1b1c1d1e1f/2").mkdir(parents=True)
    (tmp_path / "unrestored" / group.hex()).mkdir(parents=True)
    assert KeyFloor(tmp_path, group).read() == 2
    assert Unrestored(tmp_path).groups() == [group]
