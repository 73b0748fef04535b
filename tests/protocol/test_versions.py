"""Two members use the highest protocol version that both speak, or say why they cannot bond."""

import logging

import msgspec
import pytest

from mosaik._util.logging import RateLimitedLog
from mosaik.protocol.versions import SUPPORTED, VersionRange
from mosaik.replica.bonds import handshake, mesh
from mosaik.replica.bonds.wire import HandshakeEnd, HandshakeStart, end_codec, start_codec
from tests.replica.bonds.bonding import BONDING
from tests.support.members import AnyGroup, Member, Members
from tests.support.probes import mesh_of
from tests.waiting import until

ID = bytes(32)


def join_speaking(member: Member, versions: VersionRange) -> AnyGroup:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(handshake, "SUPPORTED", versions)
        return member.join()


@pytest.mark.parametrize(("one", "other", "expected"), [((3, 4), (3, 3), 3), ((3, 5), (4, 9), 5)])
async def test_bond_uses_highest_common_version(
    members: Members, one: tuple[int, int], other: tuple[int, int], expected: int
) -> None:
    groups = [
        join_speaking(await members.add(BONDING), VersionRange(*each)) for each in (one, other)
    ]
    await until(lambda: all(group.bonds() for group in groups))
    assert [bond.protocol_version for group in groups for bond in group.bonds()] == [expected] * 2


@pytest.mark.parametrize(
    ("versions", "remedy"),
    [
        (VersionRange(6, 7), "upgrade mosaik on {other}"),
        (VersionRange(99, 99), "upgrade mosaik on {own}"),
    ],
    ids=["earlier", "later"],
)
async def test_peers_without_common_version_log_both_ranges_and_stay_claimants(
    members: Members,
    versions: VersionRange,
    remedy: str,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(mesh, "_limited_log", RateLimitedLog(logging.getLogger("mosaik.groups")))
    other, own = await members.add(BONDING), await members.add(BONDING)
    groups = [join_speaking(other, versions), own.join()]
    await until(lambda: all(each.bonds().refused["INCOMPATIBLE_VERSION"] > 1 for each in groups))
    assert f"{other.peer.short} speaks {versions}" in caplog.text
    assert f"{own.peer.short} speaks {SUPPORTED}" in caplog.text
    assert remedy.format(own=own.peer.short, other=other.peer.short) in caplog.text
    for group in groups:
        assert group.bonds().is_empty
        assert mesh_of(group).claimants(), "the node would bootstrap a second cluster"


def test_handshake_with_fields_of_later_version_is_decoded() -> None:
    start, end = HandshakeStart(ID, ID, ID, b"", None, SUPPORTED), HandshakeEnd(ID, b"", SUPPORTED)
    assert start_codec.decode(msgspec.msgpack.encode([*msgspec.structs.astuple(start), 7])) == start
    assert end_codec.decode(msgspec.msgpack.encode([*msgspec.structs.astuple(end), 7])) == end
