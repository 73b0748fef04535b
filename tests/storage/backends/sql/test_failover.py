"""Running nodes whose database server goes back to an earlier state."""

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from mosaik import GroupKey
from mosaik.cli import main
from mosaik.cli.output import format_problems
from mosaik.errors import ClusterLost, CorruptEntry, GroupTerminated, StorageLocked
from mosaik.machines import Counter
from mosaik.storage import open_storage
from mosaik.testing.storage.backend import PEER
from tests.storage.support import entries, identity
from tests.support.fakes import fast
from tests.support.members import Members
from tests.waiting import until

pytest.importorskip("sqlalchemy")
pytest.importorskip("psycopg")
pytest.importorskip("pymysql")

from tests.storage.backends.sql.node import Node
from tests.storage.backends.sql.servers import ServerUnderTest, as_engine_store
from tests.storage.backends.sql.sessions import kill_session
from tests.support.probes import replica_of


@pytest.mark.slow
@pytest.mark.parametrize("is_idle", [False, True])
def test_rollback_is_noticed_although_the_session_survives(
    subject: ServerUnderTest, tmp_path: Path, is_idle: bool
) -> None:
    node = Node(subject, tmp_path)
    with closing(node.open()) as store:
        log = store.log(identity(peer=PEER))
        node.back_up()
        log.append(entries(1))
        node.restore()
        with pytest.raises(StorageLocked, match="rolled back"):
            as_engine_store(store).check() if is_idle else log.append(entries(1, log.last_id))


@pytest.mark.slow
@pytest.mark.parametrize("loses_session", [False, True])
async def test_group_ends_when_its_server_loses_an_applied_entry(
    subject: ServerUnderTest,
    members: Members,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    loses_session: bool,
) -> None:
    monkeypatch.setattr("mosaik.replica.lifecycle._OWNERSHIP_CHECK_INTERVAL", 1000.0)
    node = Node(subject, tmp_path)
    members.defaults["key"] = GroupKey.generate()  # The database keeps the logs of other tests.
    # The last command must outlast the reopening of the store.
    config = fast(bootstrap_expect=1, forward_timeout=30.0)
    member = await members.start(network={}, directory=tmp_path, storage=node.url, consensus=config)
    group = member.group
    await group.execute(Counter.Increment(1))
    node.back_up()
    await group.execute(Counter.Increment(1))
    node.restore()
    if loses_session:
        kill_session(subject, SimpleNamespace(shared=replica_of(group).store))
    with pytest.raises(GroupTerminated) as raised:
        await group.execute(Counter.Increment(1))
    assert isinstance(raised.value.__cause__, ClusterLost)


@pytest.mark.slow
@pytest.mark.parametrize("is_apart", [False, True])
async def test_members_on_one_server_warn_once_and_report_it(
    subject: ServerUnderTest,
    members: Members,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    is_apart: bool,
) -> None:
    members.defaults["key"] = GroupKey.generate()  # The database keeps the logs of other tests.
    config = fast(bootstrap_expect=3, election_timeout=1.0)
    with closing(ServerUnderTest(subject.kind, subject.origin)) as other:
        places = {"a": subject, "b": other if is_apart else subject}
        async with members:  # They close before the other database is dropped.
            for name in "abc":
                url = "sqlite" if name == "c" else places[name].url(tmp_path / name)
                await members.join(
                    network={}, directory=tmp_path / name, storage=url, consensus=config
                )
            groups = members.groups
            await until(lambda: all(replica_of(each).state.server_peers for each in groups[:2]), 60)
            a, b, c = [await each.inspect() for each in groups]
    assert [each.log and each.log.shared_with for each in (a, b, c)] == [(b.peer,), (a.peer,), ()]
    assert "share one database server" in " ".join(format_problems(a))
    assert caplog.text.count("share one database server") == 2


@pytest.mark.slow
def test_restore_into_a_rolled_back_store_does_not_hide_its_loss(
    subject: ServerUnderTest, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    node, source, backup = (
        Node(subject, tmp_path),
        subject.url(tmp_path / "b"),
        f"{tmp_path}/b.backup",
    )
    with closing(open_storage(source, peer=PEER)) as store:
        store.log(replace(identity("other", peer=PEER), key=b"o" * 32))
    assert main(["log", "backup", source, backup]) == 0
    node.append()
    node.lose_entries(1)
    main(["log", "restore", backup, node.url])
    with pytest.raises(CorruptEntry, match="were acknowledged"):
        node.last()
    assert "pass the node's --data-dir" in capsys.readouterr().err
