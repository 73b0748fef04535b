"""The rules by which the peer table accepts, evicts and purges entries."""

import pytest

from mosaik.discovery.catalog import PeerTable, Tombstone, UpsertResult
from mosaik.discovery.config import DiscoveryConfig
from mosaik.errors import ConfigError
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey, SignedPeerEntry

NETWORK = Digest("tests")
NOW = 1_700_000_000_000
OWN, PEER = SecretKey.from_bytes(b"o" * 32), SecretKey.from_bytes(b"p" * 32)


def entry(
    start: int = 0,
    update: int = 0,
    *,
    secret: SecretKey = PEER,
    network: Digest = NETWORK,
    groups: frozenset[Digest] = frozenset(),
) -> SignedPeerEntry:
    """Return a signed entry whose version is relative to `NOW`."""
    version = PeerVersion(NOW + start, NOW + update)
    return PeerEntry(network=network, version=version, peer=secret.peer, groups=groups).sign(secret)


def make_table(**settings: int) -> PeerTable:
    return PeerTable(entry(secret=OWN), DiscoveryConfig(**settings))


def test_upsert_accepts_only_newer_versions() -> None:
    table = make_table()
    assert table.upsert(entry(0, 0), NOW) is UpsertResult.NEW
    assert table.upsert(entry(0, 1), NOW) is UpsertResult.UPDATED
    assert table.upsert(entry(0, 1), NOW) is UpsertResult.STALE
    assert table.upsert(entry(0, 0), NOW) is UpsertResult.STALE
    assert table.upsert(entry(1, 1), NOW) is UpsertResult.UPDATED
    assert table.snapshot().get(PEER.peer) == entry(1, 1).entry


@pytest.mark.parametrize(
    ("signed", "result"),
    [
        (entry(network=Digest("elsewhere")), UpsertResult.OTHER_NETWORK),
        (entry(0, 50_001), UpsertResult.FUTURE),
        (entry(50_001, 0), UpsertResult.FUTURE),
        (entry(0, 50_000), UpsertResult.NEW),
        (entry(-400_000, -300_000), UpsertResult.EXPIRED),
        (entry(-400_000, -299_999), UpsertResult.NEW),
        (entry(5, 5, secret=OWN), UpsertResult.OWN),
    ],
)
def test_upsert_checks_network_dates_and_owner(
    signed: SignedPeerEntry, result: UpsertResult
) -> None:
    table = make_table()
    assert table.classify(signed.entry, NOW) is result
    assert table.upsert(signed, NOW) is result
    assert (table.get(PEER.peer) is not None) == result.is_accepted


def test_future_entry_does_not_lock_out_its_owner() -> None:
    table = make_table()
    year = 365 * 24 * 3600 * 1000
    table.upsert(entry(0, year), NOW)
    assert table.upsert(entry(0, 1), NOW) is UpsertResult.NEW


def test_purge_removes_future_data_after_clock_correction() -> None:
    table = make_table()
    hour = 3600 * 1000
    table.upsert(entry(0, hour), NOW + hour)
    table.depart(PeerId("gone"), Tombstone(PeerVersion(NOW + hour, 0), b"", NOW + 2 * hour))
    assert table.purge(NOW + hour) == []
    assert table.purge(NOW) == [PEER.peer]
    assert table.tombstone(PeerId("gone")) is None


def test_future_entry_is_replaced_after_clock_correction() -> None:
    table = make_table()
    minute = 60 * 1000
    table.upsert(entry(0, minute), NOW + minute)
    assert table.upsert(entry(0, 1), NOW) is UpsertResult.UPDATED


def test_future_tombstone_is_dropped_after_clock_correction() -> None:
    table = make_table()
    minute = 60 * 1000
    table.depart(PEER.peer, Tombstone(PeerVersion(NOW, NOW + minute), b"", NOW + 6 * minute))
    assert table.upsert(entry(0, 1), NOW) is UpsertResult.NEW
    assert table.upsert(entry(0, minute), NOW + minute) is UpsertResult.UPDATED, (
        "the tombstone does not apply later either"
    )


def test_departed_peer_returns_only_with_newer_entry() -> None:
    table = make_table()
    table.upsert(entry(0, 5), NOW)
    assert table.depart(PEER.peer, Tombstone(PeerVersion(NOW, NOW + 7), b"", NOW + 300_000))
    assert table.upsert(entry(0, 7), NOW) is UpsertResult.DEPARTED
    assert table.upsert(entry(0, 8), NOW) is UpsertResult.NEW
    assert not table.depart(PEER.peer, Tombstone(PeerVersion(NOW, NOW + 7), b"", NOW + 300_000))
    assert table.get(PEER.peer) is not None


def test_tombstones_are_bounded_and_expire() -> None:
    table = make_table(max_peers=2)
    for n in range(3):
        table.depart(PeerId(str(n)), Tombstone(PeerVersion(NOW, NOW), b"", NOW + 1000 * n))
    assert table.tombstone(PeerId("0")) is None, "there is room for two"
    table.purge(NOW + 1000)
    assert table.tombstone(PeerId("1")) is None
    assert table.tombstone(PeerId("2")) is not None


def test_purge_removes_entry_at_its_deadline() -> None:
    table = make_table()
    table.upsert(entry(0, 100), NOW)
    assert table.next_deadline_ms() == NOW + 300_100
    assert table.purge(NOW + 300_099) == []
    assert table.purge(NOW + 300_100) == [PEER.peer]
    assert table.next_deadline_ms() is None


def test_table_limits_number_of_peers() -> None:
    table = make_table(max_peers=3)
    results = [table.upsert(entry(secret=SecretKey.generate()), NOW) for _ in range(4)]
    assert results == [UpsertResult.NEW] * 3 + [UpsertResult.FULL]
    assert table.upsert(entry(secret=OWN), NOW) is UpsertResult.OWN


def test_table_limits_total_bytes() -> None:
    size = len(entry().raw)
    table = make_table(max_bytes=2 * size + 20)
    assert table.upsert(entry(), NOW) is UpsertResult.NEW
    assert table.upsert(entry(secret=SecretKey.generate()), NOW) is UpsertResult.NEW
    assert table.upsert(entry(secret=SecretKey.generate()), NOW) is UpsertResult.FULL
    assert table.upsert(entry(0, 1), NOW) is UpsertResult.UPDATED
    bigger = entry(0, 2, groups=frozenset({Digest("g")}))
    assert table.upsert(bigger, NOW) is UpsertResult.FULL, "the limit also applies to updates"


def test_eviction_spares_kept_peers() -> None:
    table = make_table(max_peers=3)
    keys = [SecretKey.generate() for _ in range(3)]
    for key in keys:
        table.upsert(entry(secret=key), NOW)
    kept = {key.peer for key in keys[:2]}
    assert table.evict_for(entry(), kept, lambda _: False) == [keys[2].peer]
    assert table.evict_for(entry(), kept, lambda _: False) == [], "there is room"
    assert table.upsert(entry(), NOW) is UpsertResult.NEW
    assert table.evict_for(entry(secret=OWN), {*kept, PEER.peer}, lambda _: False) == []


def test_snapshot_is_unaffected_by_later_changes() -> None:
    table = make_table()
    empty = table.snapshot()
    table.upsert(entry(), NOW)
    one = table.snapshot()
    table.set_local(entry(1, 1, secret=OWN))
    table.upsert(entry(secret=SecretKey.generate()), NOW)
    table.purge(NOW + 10**9)
    assert (len(empty), len(one), len(table.snapshot())) == (0, 1, 0)
    assert one.get_signed(OWN.peer) == entry(secret=OWN)
    assert table.snapshot() is table.snapshot()


def test_catalog_queries_return_matching_entries() -> None:
    table = make_table()
    group = Digest("g")
    table.upsert(entry(groups=frozenset({group})), NOW)
    catalog = table.snapshot()
    assert [signed.entry.peer for signed in catalog.members(group)] == [PEER.peer]
    assert catalog.members(Digest("h")) == []
    assert PEER.peer in catalog
    assert OWN.peer in catalog
    assert PeerId("unknown") not in catalog
    assert [signed.entry.peer for signed in catalog.iter()] == [OWN.peer, PEER.peer]
    assert [peer.peer for peer in catalog.peers()] == [PEER.peer]
    assert catalog.get(PeerId("unknown")) is None
    assert "1 peers" in repr(catalog)


@pytest.mark.parametrize(
    "settings",
    [
        {"announce_interval": 0.0},
        {"announce_jitter": 1.0},
        {"purge_after": 100.0},
        {"min_neighbours": 50},
        {"max_peers": 0},
    ],
)
def test_config_rejects_out_of_range_values(settings: dict[str, float]) -> None:
    with pytest.raises(ConfigError, match="discovery: "):
        DiscoveryConfig(**settings)  # type: ignore[arg-type]  # wrong on purpose
