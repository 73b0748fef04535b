"""The watermark in a node's data directory detects a rollback of its store on a database server."""

from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from mosaik.encoding.digest import short
from mosaik.errors import CorruptEntry
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage.backends.sql.mariadb import mariadb
from mosaik.storage.framework import rollback
from mosaik.storage.framework.format.watermark import Header, Watermark
from mosaik.storage.framework.maintenance import reset_log
from mosaik.storage.offline import open_offline
from mosaik.storage.url import StorageURL
from mosaik.testing.storage.backend import PEER
from tests.storage.support import entries, identity

pytest.importorskip("sqlalchemy")

from tests.storage.backends.sql.node import TABLES, Node
from tests.storage.backends.sql.servers import ServerUnderTest

pytestmark = pytest.mark.slow


@pytest.fixture
def node(subject: ServerUnderTest, tmp_path: Path) -> Node:
    return Node(subject, tmp_path)


def test_lost_entries_are_refused_on_every_open(node: Node) -> None:
    for _ in range(3):
        node.append()
    node.lose_entries(3)
    for _ in range(3):
        with pytest.raises(CorruptEntry, match="3 entries were acknowledged"):
            node.last()
    assert node.last(with_watermark=False) == 2  # undetectable without the watermark


def test_loss_is_detected_after_the_open_that_created_the_store(node: Node) -> None:
    """The first open created the store, so it had no watermark to compare with."""
    assert node.append() == 1
    node.lose_entries(1)
    with pytest.raises(CorruptEntry, match="1 entries were acknowledged"):
        node.last()


def test_restored_server_is_refused_on_every_open(node: Node) -> None:
    """The store was written three times after the backup."""
    node.append()
    node.back_up()
    for _ in range(3):
        node.append()
    node.restore()
    for _ in range(5):
        with pytest.raises(CorruptEntry, match=r"was rolled back after .* RESET NOTHING"):
            node.last()
    [watermark] = node.place.glob("*.watermark")
    watermark.unlink()
    assert node.append() == 2


@pytest.mark.parametrize("meanwhile", [0, 1])
def test_current_server_is_accepted_after_a_stale_one_was_refused(
    node: Node, meanwhile: int
) -> None:
    """The URL briefly led to a lagging standby. Afterwards a tool may have written to the store too."""
    node.append()
    node.back_up()
    node.append()
    node.append()
    node.back_up("new")
    node.restore()
    with pytest.raises(CorruptEntry, match="was rolled back after"):
        node.last()
    node.restore("new")
    for _ in range(meanwhile):
        node.append(with_watermark=False)
    assert node.last() == 3 + meanwhile
    assert node.append() == 4 + meanwhile


def test_lost_vote_is_detected(node: Node) -> None:
    """The vote is lost within one epoch, so neither the epoch nor the log's length reveals it."""
    node.append()
    store = node.open()
    log = store.log(identity(peer=PEER))
    log.append(entries(1, log.last_id))
    node.back_up()
    log.write(WriteBatch(hard_state=msgspec.structs.replace(log.hard_state, term=7)))
    store.close()
    node.restore()
    with pytest.raises(CorruptEntry, match="lacks the last vote"):
        node.last()


def test_emptied_server_is_refused(node: Node) -> None:
    node.append()
    node.append()
    node.execute("DELETE FROM mosaik_rows WHERE log BETWEEN :low AND :high")
    node.execute("DELETE FROM mosaik_meta WHERE log BETWEEN :low AND :high")
    node.execute("DELETE FROM mosaik_stores WHERE number = :number")
    with pytest.raises(CorruptEntry, match="was rolled back after"):
        node.last()


def test_store_without_metadata_is_refused_on_every_open(node: Node) -> None:
    node.append()
    node.execute("DELETE FROM mosaik_meta WHERE log BETWEEN :low AND :high")
    for _ in range(3):
        with pytest.raises(CorruptEntry, match="the store is empty, but its watermark"):
            node.last()


def test_truncation_by_another_writer_is_not_reported_as_loss(node: Node) -> None:
    """The other writer is a tool, or the same node on another machine."""
    for _ in range(3):
        node.append()
    store = node.open(with_watermark=False)
    store.log(identity(peer=PEER)).truncate(2)
    store.close()
    assert node.last() == 1
    assert node.append() == 2
    node.lose_entries(2)
    with pytest.raises(CorruptEntry, match="2 entries were acknowledged"):
        node.last()


@pytest.mark.parametrize("with_watermark", [True, False])
def test_read_only_open_does_not_hide_lost_entries(node: Node, with_watermark: bool) -> None:
    for _ in range(3):
        node.append()
    node.lose_entries(3)
    for _ in range(3):
        node.open_read_only(with_watermark=with_watermark)
        with pytest.raises(CorruptEntry, match="3 entries were acknowledged"):
            node.last()


def test_read_only_opens_do_not_make_a_restored_server_look_current(node: Node) -> None:
    node.append()
    node.back_up()
    node.append()
    node.restore()
    for _ in range(5):
        node.open_read_only(with_watermark=False)
    with pytest.raises(CorruptEntry, match="was rolled back after"):
        node.last()


def test_interrupted_open_does_not_hide_lost_entries(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The open fails after it has incremented the epoch, and before it has compared the watermark."""
    for _ in range(3):
        node.append()
    node.lose_entries(3)

    def dies(*_: object) -> None:
        raise KeyboardInterrupt

    for _ in range(2):
        with monkeypatch.context() as patched:
            patched.setattr(rollback, "_compare", dies)
            with pytest.raises(KeyboardInterrupt):
                node.last()
    with pytest.raises(CorruptEntry, match="3 entries were acknowledged"):
        node.last()


def test_earlier_watermark_still_applies_after_crash_before_flush(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def nothing(_: Watermark) -> None: ...

    for _ in range(2):
        node.append()
    with monkeypatch.context() as patched:
        patched.setattr(Watermark, "flush", nothing)
        node.append()
    assert node.last() == 3
    node.lose_entries(2)
    with pytest.raises(CorruptEntry, match=r"[23] entries were acknowledged"):
        node.last()


def test_own_truncation_is_not_reported_as_loss(node: Node) -> None:
    for _ in range(3):
        node.append()
    store = node.open()
    store.log(identity(peer=PEER)).truncate(2)
    store.close()
    assert node.last() == 1


def test_no_watermark_is_written_without_a_data_directory(node: Node) -> None:
    node.append(with_watermark=False)
    assert not list(node.place.iterdir())


def test_loss_is_detected_under_another_url_of_the_server(node: Node) -> None:
    """For example, a lagging standby has taken over, or the port was added to the URL."""
    for _ in range(3):
        node.append()
    node.lose_entries(3)
    node.switch_url()
    for _ in range(2):
        with pytest.raises(CorruptEntry, match="3 entries were acknowledged"):
            node.last()


def test_old_primary_is_refused_after_writes_to_its_replacement(node: Node) -> None:
    """The standby was written under its own URL, and the old primary lacks those writes.

    If the other server was only a test copy, deleting the watermark that the error names is the
    remedy.
    """
    for _ in range(3):
        node.append()
    node.back_up()
    node.switch_url()
    node.append()
    node.restore()
    node.switch_url()
    with pytest.raises(CorruptEntry, match="was rolled back after"):
        node.last()
    with pytest.raises(
        CorruptEntry, match="only a copy of the store that was used for a test"
    ) as refused:
        node.last()
    Path(str(refused.value).partition("But if ")[2].split(" describes ")[0]).unlink()
    node.lose_entries(3)
    with pytest.raises(CorruptEntry, match="3 entries were acknowledged"):
        node.last()


def test_replacing_one_log_does_not_hide_the_loss_of_another(node: Node) -> None:
    replaced, other = groups = [identity(name, peer=PEER) for name in ("one", "two")]
    with closing(node.open()) as store:
        logs = [store.log(each) for each in groups]
        node.back_up()
        for log in logs:
            log.append(entries(3))
    node.restore()
    with open_offline(node.url, data_dir=None) as offline:
        reset_log(offline.shared, replaced.group)
    for _ in range(2):
        with closing(node.open()) as store:
            log = store.log(replaced)
            log.append(entries(1, log.last_id))
            with pytest.raises(CorruptEntry, match=r"acknowledged|lacks the last vote"):
                store.log(other)


def test_restored_store_is_accepted_once_all_its_logs_are_reset(node: Node) -> None:
    """The tool has no access to the watermark, which is kept in case the old store comes back."""
    groups = [identity(name, peer=PEER) for name in ("one", "two")]
    node.append()
    with closing(node.open()) as store:
        for each in groups:
            store.log(each).append(entries(3))
    node.back_up()
    node.back_up("again")
    node.append()
    node.restore()
    for each in (identity(peer=PEER), *groups):
        with pytest.raises(CorruptEntry, match=f"was rolled back after.*{short(each.group)}"):
            node.last()
        with open_offline(node.url) as store:
            reset_log(store.shared, each.group)
    assert node.last() == 0
    assert node.append() == 1
    node.lose_entries(1)
    with pytest.raises(CorruptEntry, match="1 entries were acknowledged"):
        node.last()
    node.restore("again")
    for _ in range(2):
        with pytest.raises(CorruptEntry, match="was rolled back after"):
            node.last()


def test_new_store_on_an_emptied_server_is_accepted(node: Node) -> None:
    """This is what `mosaik log restore` produces."""
    for _ in range(3):
        node.append()
    for table in TABLES:
        node.subject.execute(f"DELETE FROM mosaik_{table}")
    with pytest.raises(CorruptEntry, match="`mosaik log restore`"):
        node.last()
    assert node.append(with_watermark=False) == 1
    assert node.last() == 1


def test_corrupt_watermark_is_not_replaced_by_an_older_one(node: Node) -> None:
    node.append()
    [old] = node.place.glob("*.watermark")
    old.with_name(f"{old.name.partition('-')[0]}-{'5' * 20}.watermark").write_bytes(
        old.read_bytes()
    )
    node.append()
    node.lose_entries(2)
    old.write_bytes(b"\xff" * old.stat().st_size)
    with pytest.raises(CorruptEntry, match=r"watermark"):
        node.last()


@pytest.mark.parametrize(("known", "kept"), [(3, 5), (9, 9)])
def test_archiving_a_watermark_keeps_the_one_with_the_highest_epoch(
    tmp_path: Path, known: int, kept: int
) -> None:
    """Two URLs led to one store, and now both lead to another."""
    header = Header(b"x" * 16, write_epoch=known)
    place = tmp_path / f"postgresql-{header.store.hex()}.watermark"
    Watermark.create(place, header).close()
    path = tmp_path / "postgresql-one.watermark"
    Watermark.create(path, header._replace(write_epoch=5)).close()
    rollback._archive_watermark(path, header._replace(write_epoch=5))
    assert not path.exists()
    found = Watermark.open(place)
    assert found is not None
    found.close()
    assert found.header.write_epoch == kept


def test_watermark_is_found_by_store_id_rather_than_file_name(node: Node) -> None:
    """The expected file belongs to another store, as after inspecting a copy, and a third file is torn."""
    for _ in range(3):
        node.append()
    node.lose_entries(3)
    [ours] = node.place.glob("*.watermark")
    moved = ours.rename(ours.with_name(f"{ours.name.partition('-')[0]}-{'5' * 20}.watermark"))
    kept = moved.read_bytes()
    Watermark.create(ours, Header(b"x" * 16)).close()
    moved.with_name(moved.name.replace("5", "6")).write_bytes(b"torn")
    for _ in range(2):
        with pytest.raises(CorruptEntry, match="3 entries were acknowledged"):
            node.last()
    assert moved.read_bytes() == kept, "the watermark is still needed under its other name"
    stores = [
        Watermark.open(each) for each in node.place.glob("*.watermark") if each.stat().st_size > 9
    ]
    assert b"x" * 16 in [each.header.store for each in stores if each is not None]


def test_address_distinguishes_servers_by_socket_and_defaults_file() -> None:
    addresses = {
        mariadb.address(StorageURL.parse(f"mariadb:///app?store=x{more}"))
        for more in ("", "&socket=/run/a.sock", "&socket=/run/b.sock", "&defaults_file=/etc/a.cnf")
    }
    assert len(addresses) == 4


def test_address_distinguishes_store_names_that_look_like_credentials() -> None:
    addresses = {
        mariadb.address(StorageURL.parse(f"mariadb://me:s3cret@host/app?store=raft%40{name}"))
        for name in ("one", "two")
    }
    assert len(addresses) == 2
    assert "s3cret" not in "".join(addresses)
