"""What a node remembers of a store on a server, so that it sees when the server has forgotten."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik.errors import CorruptEntry
from mosaik.primitives.hard_state import WriteBatch
from mosaik.primitives.ids import short
from mosaik.storage import Store, open_storage
from mosaik.storage.backends.sql.mariadb import mariadb
from mosaik.storage.contract import SyncMode
from mosaik.storage.offline import as_engine_store, open_offline
from mosaik.storage.store import rollback
from mosaik.storage.store.format.watermark import Header, Watermark
from mosaik.storage.store.maintenance import reset_log
from mosaik.storage.url import StorageURL
from mosaik.testing.storage.backend import PEER
from tests.storage.support import entries, identity

pytest.importorskip("sqlalchemy")

from tests.storage.backends.sql.servers import ServerSubject

#: Of the stores, in the order in which they are put back.
TABLES = ("rows", "meta", "stores")


class Node:
    """A node that keeps its store on a server.

    Args:
        subject: the server.
        place: names the store, and is the node's data directory.
    """

    def __init__(self, subject: ServerSubject, place: Path) -> None:
        self.subject = subject
        self.url = subject.url(place)
        self.place = place

    def open(self, *, remembers: bool = True) -> Store:
        data_dir = self.place if remembers else None
        return open_storage(self.url, peer=PEER, data_dir=data_dir)

    def writes(self, *, remembers: bool = True) -> int:
        """Appends an entry as large as a row; answers how many there are."""
        store = self.open(remembers=remembers)
        log = store.log(identity(peer=PEER))
        log.append(entries(1, log.last_id, size=70_000))
        store.close()
        return log.last_id.index

    def last(self, *, remembers: bool = True) -> int:
        store = self.open(remembers=remembers)
        try:
            return store.log(identity(peer=PEER)).last().index
        finally:
            store.close()

    def say(self, statement: str, **values: Any) -> Any:
        """To the rows of this node's store alone."""
        number = self.subject.number_of(self.place)
        low = number.to_bytes(4, "big")
        return self.subject.say(
            statement, low=low, high=low + b"\xff" * 32, number=number, **values
        )

    def loses(self, index: int) -> None:
        """As a standby that lags: it has the opening, and not the last entries."""
        self.say(
            "DELETE FROM mosaik_rows WHERE log BETWEEN :low AND :high AND first >= :index",
            index=index,
        )

    def backs_up(self, name: str = "old") -> None:
        """The whole store, as the server's own tools would."""
        for table in TABLES:
            self.subject.say(f"CREATE TABLE {name}_{table} AS SELECT * FROM mosaik_{table}")

    def restores(self, name: str = "old") -> None:
        """What was backed up, in the place of what is there."""
        for table in TABLES:
            self.subject.say(f"DELETE FROM mosaik_{table}")
            self.subject.say(f"INSERT INTO mosaik_{table} SELECT * FROM {name}_{table}")
            self.subject.say(f"DROP TABLE {name}_{table}")

    def is_called_otherwise(self) -> None:
        """The URL names the same server in another way."""
        scheme, _, rest = self.url.partition("://")
        user, _, rest = rest.rpartition("@")
        place, _, name = rest.partition("/")
        host, _, port = place.partition(":")
        other = {"127.0.0.1": "localhost", "localhost": "127.0.0.1"}[host]
        self.url = f"{scheme}://{user}@{other}:{port}/{name}"

    def looks(self, *, remembers: bool) -> None:
        """As a tool, which need not see anything wrong."""
        with open_offline(self.url, data_dir=self.place if remembers else None) as store:
            store.logs()


@pytest.fixture
def node(subject: ServerSubject, tmp_path: Path) -> Node:
    return Node(subject, tmp_path)


@pytest.mark.slow_variants
def test_entries_that_the_server_lost_are_missed_every_time(node: Node) -> None:
    for _ in range(3):
        node.writes()
    node.loses(3)
    for _ in range(3):
        with pytest.raises(CorruptEntry, match="3 entries were acknowledged"):
            node.last()
    assert node.last(remembers=False) == 2  # whoever remembers nothing cannot see it


def test_what_one_opening_acknowledged_is_remembered_by_the_next(node: Node) -> None:
    """The first opening made the store, so there was nothing to compare with."""
    assert node.writes() == 1
    node.loses(1)
    with pytest.raises(CorruptEntry, match="1 entries were acknowledged"):
        node.last()


@pytest.mark.slow_variants
def test_a_server_of_an_earlier_time_is_refused_every_time(node: Node) -> None:
    """It was opened three times since its backup was made."""
    node.writes()
    node.backs_up()
    for _ in range(3):
        node.writes()
    node.restores()
    for _ in range(5):
        with pytest.raises(CorruptEntry, match=r"of an earlier time .* RESET NOTHING"):
            node.last()
    [notes] = node.place.glob("*.watermark")
    notes.unlink()
    assert node.writes() == 2


@pytest.mark.slow
@pytest.mark.parametrize("meanwhile", [0, 1])
def test_the_newest_server_is_welcome_after_an_older_one(node: Node, meanwhile: int) -> None:
    """For a moment the URL led to a standby that lagged; and then a tool may have written, too."""
    node.writes()
    node.backs_up()
    node.writes()
    node.writes()
    node.backs_up("new")
    node.restores()
    with pytest.raises(CorruptEntry, match="of an earlier time"):
        node.last()
    node.restores("new")
    for _ in range(meanwhile):
        node.writes(remembers=False)
    assert node.last() == 3 + meanwhile
    assert node.writes() == 4 + meanwhile


def test_a_vote_that_the_server_lost_is_missed(node: Node) -> None:
    """Within one opening, so that neither the last writer tells nor the log's length."""
    node.writes()
    store = node.open()
    log = store.log(identity(peer=PEER))
    log.append(entries(1, log.last_id))
    node.backs_up()
    log.write(WriteBatch(hard_state=msgspec.structs.replace(log.hard_state, term=7)))
    store.close()
    node.restores()
    with pytest.raises(CorruptEntry, match="lacks the last vote"):
        node.last()


def test_an_emptied_server_is_refused(node: Node) -> None:
    node.writes()
    node.writes()
    node.say("DELETE FROM mosaik_rows WHERE log BETWEEN :low AND :high")
    node.say("DELETE FROM mosaik_meta WHERE log BETWEEN :low AND :high")
    node.say("DELETE FROM mosaik_stores WHERE number = :number")
    with pytest.raises(CorruptEntry, match="of an earlier time"):
        node.last()


def test_a_store_that_lost_its_own_records_is_refused_every_time(node: Node) -> None:
    node.writes()
    node.say("DELETE FROM mosaik_meta WHERE log BETWEEN :low AND :high")
    for _ in range(3):
        with pytest.raises(CorruptEntry, match="the store is empty, but its watermark"):
            node.last()


def test_whoever_else_opened_it_is_believed(node: Node) -> None:
    """A tool, or the node itself on another machine: what it left is no loss."""
    for _ in range(3):
        node.writes()
    store = node.open(remembers=False)
    store.log(identity(peer=PEER)).truncate(2)
    store.close()
    assert node.last() == 1
    assert node.writes() == 2
    node.loses(2)
    with pytest.raises(CorruptEntry, match="2 entries were acknowledged"):
        node.last()


@pytest.mark.slow
@pytest.mark.parametrize("remembers", [True, False])
def test_a_tool_that_looks_makes_nothing_be_forgotten(node: Node, remembers: bool) -> None:
    for _ in range(3):
        node.writes()
    node.loses(3)
    for _ in range(3):
        node.looks(remembers=remembers)
        with pytest.raises(CorruptEntry, match="3 entries were acknowledged"):
            node.last()


@pytest.mark.slow
def test_a_tool_that_looks_does_not_make_an_old_backup_new(node: Node) -> None:
    node.writes()
    node.backs_up()
    node.writes()
    node.restores()
    for _ in range(5):
        node.looks(remembers=False)
    with pytest.raises(CorruptEntry, match="of an earlier time"):
        node.last()


def test_an_opening_that_was_interrupted_makes_nothing_be_forgotten(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It died after the server had counted it, and before anything was compared."""
    for _ in range(3):
        node.writes()
    node.loses(3)

    def dies(*_: object) -> None:
        raise KeyboardInterrupt

    for _ in range(2):
        with monkeypatch.context() as patched:
            patched.setattr(rollback, "_compare", dies)
            with pytest.raises(KeyboardInterrupt):
                node.last()
    with pytest.raises(CorruptEntry, match="3 entries were acknowledged"):
        node.last()


def test_a_node_that_died_before_it_noted_that_it_wrote_remembers_what_it_noted(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def nothing(_: Watermark) -> None: ...

    for _ in range(2):
        node.writes()
    with monkeypatch.context() as patched:
        patched.setattr(Watermark, "flush", nothing)
        node.writes()
    assert node.last() == 3
    node.loses(2)
    with pytest.raises(CorruptEntry, match=r"[23] entries were acknowledged"):
        node.last()


def test_a_truncation_is_no_loss(node: Node) -> None:
    for _ in range(3):
        node.writes()
    store = node.open()
    store.log(identity(peer=PEER)).truncate(2)
    store.close()
    assert node.last() == 1


def test_without_a_data_directory_there_is_nothing_to_remember(node: Node) -> None:
    node.writes(remembers=False)
    assert not list(node.place.iterdir())


def test_a_server_that_is_called_something_else_is_remembered(node: Node) -> None:
    """A standby took its place, and lags; or somebody wrote the port into the URL."""
    for _ in range(3):
        node.writes()
    node.loses(3)
    node.is_called_otherwise()
    for _ in range(2):
        with pytest.raises(CorruptEntry, match="3 entries were acknowledged"):
            node.last()


@pytest.mark.slow
def test_a_server_that_was_replaced_is_refused_when_it_comes_back(node: Node) -> None:
    """The standby went on under its own name, and what is under the old one has not heard of that. Or that
    was a copy on which somebody tried something: then the marks that are named say nothing."""
    for _ in range(3):
        node.writes()
    node.backs_up()
    node.is_called_otherwise()
    node.writes()
    node.restores()
    node.is_called_otherwise()
    with pytest.raises(CorruptEntry, match="of an earlier time"):
        node.last()
    with pytest.raises(
        CorruptEntry, match="only of a copy on which somebody tried something"
    ) as refused:
        node.last()
    Path(str(refused.value).partition("But if ")[2].split(" knows ")[0]).unlink()
    node.loses(3)
    with pytest.raises(CorruptEntry, match="3 entries were acknowledged"):
        node.last()


@pytest.mark.slow
def test_an_old_store_is_welcome_once_each_of_its_logs_was_begun_anew(node: Node) -> None:
    """By a tool that does not see what the node remembers. That is kept, for the old store may come back."""
    groups = [identity(name, peer=PEER) for name in ("one", "two")]
    node.writes()
    with closing(node.open()) as store:
        for each in groups:
            store.log(each).append(entries(3))
    node.backs_up()
    node.backs_up("again")
    node.writes()
    node.restores()
    for each in (identity(peer=PEER), *groups):
        with pytest.raises(CorruptEntry, match=f"of an earlier time.*{short(each.group)}"):
            node.last()
        with open_offline(node.url) as store:
            reset_log(as_engine_store(store), each.group)
    assert node.last() == 0
    assert node.writes() == 1
    node.loses(1)
    with pytest.raises(CorruptEntry, match="1 entries were acknowledged"):
        node.last()
    node.restores("again")
    for _ in range(2):
        with pytest.raises(CorruptEntry, match="of an earlier time"):
            node.last()


def test_a_store_that_was_made_anew_on_an_emptied_server_is_welcome(node: Node) -> None:
    """As of a backup, by `mosaik log restore`."""
    for _ in range(3):
        node.writes()
    for table in TABLES:
        node.subject.say(f"DELETE FROM mosaik_{table}")
    with pytest.raises(CorruptEntry, match="`mosaik log restore`"):
        node.last()
    assert node.writes(remembers=False) == 1
    assert node.last() == 1


def test_damaged_marks_are_not_replaced_by_older_ones(node: Node) -> None:
    node.writes()
    [old] = node.place.glob("*.watermark")
    old.with_name(f"{old.name.partition('-')[0]}-{'5' * 20}.watermark").write_bytes(
        old.read_bytes()
    )
    node.writes()
    node.loses(2)
    old.write_bytes(b"\xff" * old.stat().st_size)
    with pytest.raises(CorruptEntry, match=r"watermark"):
        node.last()


@pytest.mark.parametrize(("known", "kept"), [(3, 5), (9, 9)])
def test_of_the_marks_that_are_set_aside_the_newest_stay(
    tmp_path: Path, known: int, kept: int
) -> None:
    """Two names led to one store, and now both lead to another one."""
    header = Header(b"x" * 16, SyncMode.FULL, bytes(16), clean=True, epoch=known)
    place = tmp_path / f"postgresql-{header.store.hex()}.watermark"
    Watermark.create(place, header).close()
    path = tmp_path / "postgresql-one.watermark"
    Watermark.create(path, header._replace(epoch=5)).close()
    rollback._set_aside(path, header._replace(epoch=5))
    assert not path.exists()
    found = Watermark.open(place)
    assert found is not None
    found.close()
    assert found.header.epoch == kept


def test_marks_are_found_by_their_store_and_not_by_their_name(node: Node) -> None:
    """Under this store's name lie another one's, as after a tool looked at a copy here; and one is torn."""
    for _ in range(3):
        node.writes()
    node.loses(3)
    [ours] = node.place.glob("*.watermark")
    moved = ours.rename(ours.with_name(f"{ours.name.partition('-')[0]}-{'5' * 20}.watermark"))
    kept = moved.read_bytes()
    Watermark.create(ours, Header(b"x" * 16, SyncMode.FULL, bytes(16), clean=True)).close()
    moved.with_name(moved.name.replace("5", "6")).write_bytes(b"torn")
    for _ in range(2):
        with pytest.raises(CorruptEntry, match="3 entries were acknowledged"):
            node.last()
    assert moved.read_bytes() == kept, "whoever uses the store under that name needs them still"
    stores = [
        Watermark.open(each) for each in node.place.glob("*.watermark") if each.stat().st_size > 9
    ]
    assert b"x" * 16 in [each.header.store for each in stores if each is not None]


def test_two_servers_behind_two_sockets_are_two_stores() -> None:
    addresses = {
        mariadb.address(StorageURL.parse(f"mariadb:///app?store=x{more}"))
        for more in ("", "&socket=/run/a.sock", "&socket=/run/b.sock", "&defaults_file=/etc/a.cnf")
    }
    assert len(addresses) == 4


def test_two_stores_whose_names_are_not_shown_are_two_stores() -> None:
    addresses = {
        mariadb.address(StorageURL.parse(f"mariadb://me:s3cret@host/app?store=raft%40{name}"))
        for name in ("one", "two")
    }
    assert len(addresses) == 2
    assert "s3cret" not in "".join(addresses)
