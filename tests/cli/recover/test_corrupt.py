"""``mosaik recover`` and ``log backup --salvage`` on corrupt logs."""

from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from mosaik.admin.force_new.apply import apply_plan
from mosaik.admin.force_new.plan import make_plan
from mosaik.cli import main
from mosaik.errors import ConfigError
from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.hard_state import WriteBatch
from mosaik.primitives.membership import (
    Configuration,
    Member,
    Role,
    configuration_codec,
)
from mosaik.replica.log.open import recover
from mosaik.storage import open_storage
from tests.cli.recover.survivors import append_corrupt_tail, contents, replica, survivor
from tests.cli.stores import corrupt_entries
from tests.storage.support import end_of, entries, identity


def test_recovery_truncates_corrupt_tail_that_no_peer_can_supply(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The only voter survives. Its learner, which may have held the tail, is lost permanently."""
    url = survivor(tmp_path, 1, voters=(1,), count=100)
    hard, before = contents(url, 1)
    [watermark] = tmp_path.glob("*.watermark")
    early = watermark.read_bytes()
    with closing(open_storage(url, peer=replica(1).peer)) as store:
        log = store.log(identity(peer=replica(1).peer))
        log.append(entries(10, after=log.last_id, term=3, time_ms=9))
        learner = Member(replica(9), Role.LEARNER)
        members = Configuration((Member(replica(1), Role.VOTER), learner))
        payload, end = configuration_codec.encode(members), log.last_id
        admission = seal(EntryKind.CONFIG, end.index + 1, 3, 9, payload, end.checksum)
        hard = msgspec.structs.replace(hard, term=3, configs=(1, admission.index))
        log.write(WriteBatch(hard_state=hard, entries=[admission]))
    watermark.write_bytes(early)  # the watermark may lag behind acknowledgements
    corrupt_entries(tmp_path / "1.db", 103, 111)
    file = str(tmp_path / "plan.json")
    assert main(["recover", "plan", url, "-o", file]) == 0
    out = capsys.readouterr().out
    assert f"{url} is corrupt after entry 102 and will be truncated there" in out
    assert "COMMANDS MAY BE LOST" in out
    assert "lost voters" not in out
    assert main(["recover", "apply", file, url, "--yes"]) == 0
    result, after = contents(url, 1)
    assert after[:100] == before
    assert [entry.index for entry in after[100:]] == [101, 102, 103]
    assert after[-1].kind is EntryKind.CONFIG
    assert result.configs == (1, 103)


def test_recovery_clears_first_command_in_truncated_tail(tmp_path: Path) -> None:
    url = survivor(tmp_path, 1, voters=(1,), count=2)
    _ = append_corrupt_tail(tmp_path, 1)
    assert apply_plan(make_plan([url]), url)
    hard, run = contents(url, 1)
    assert (len(run), hard.first_command) == (3, 0)


def test_plan_is_incomplete_when_corrupt_tail_hides_configurations(tmp_path: Path) -> None:
    """One of three voters survives, with two unreadable membership changes."""
    _ = survivor(tmp_path, 1)
    members = Configuration(tuple(Member(replica(each), Role.VOTER) for each in (1, 2, 3)))
    admitted = members.with_member(Member(replica(4), Role.LEARNER))
    plan = make_plan(
        [
            append_corrupt_tail(
                tmp_path, 1, admitted, admitted.with_member(Member(replica(4), Role.VOTER))
            )
        ]
    )
    assert not plan.complete


@pytest.mark.slow_variants
@pytest.mark.parametrize("promoted", [True, False])
def test_plan_is_incomplete_when_corrupt_learner_may_be_promoted(
    tmp_path: Path, promoted: bool
) -> None:
    """One of two voters is intact and saw no promotion. The learner cannot tell whether there was one."""
    learner = Member(replica(4), Role.LEARNER)
    urls = [survivor(tmp_path, each, voters=(1, 2), learner=learner) for each in (2, 4)]
    voters = Configuration(tuple(Member(replica(each), Role.VOTER) for each in (1, 2, 4)))
    _ = append_corrupt_tail(tmp_path, 4, *[voters] * promoted)
    plan = make_plan(urls)
    assert plan.chosen == urls[0]
    assert not plan.complete
    assert len(plan.possibly_promoted_learners) == 1


def test_plan_refuses_to_discard_longer_repairable_log(tmp_path: Path) -> None:
    """Two of four voters survive. That is no quorum, but enough to repair each other."""
    voters = (1, 2, 3, 4)
    short, long = (
        survivor(tmp_path, 1, voters=voters),
        survivor(tmp_path, 2, voters=voters, count=500),
    )
    corrupt_entries(tmp_path / "2.db", 8)
    with pytest.raises(ConfigError, match="`mosaik recover repair` on these stores"):
        make_plan([short, long])
    assert make_plan([short]).chosen == short, "the corrupt store can be left out"


@pytest.mark.slow
@pytest.mark.parametrize("voters", [(1, 2, 3), (1, 2, 3, 4)])
@pytest.mark.parametrize("shared_segment", [False, True])
def test_plan_refuses_to_discard_longer_log_awaiting_repair(
    tmp_path: Path, voters: tuple[int, ...], shared_segment: bool
) -> None:
    """The node marked an entry as faulty and voted afterwards. The leader that could supply it is lost."""
    short, long = (survivor(tmp_path, each, voters=voters, count=20) for each in (1, 2))
    me = identity(peer=replica(2).peer)
    with closing(open_storage(long, peer=me.peer)) as store:
        log = store.log(me)
        run = entries(9, after=log.last_id, term=3, time_ms=9)
        for at in range(0, 9, 9 if shared_segment else 1):
            log.append(run[at : at + (9 if shared_segment else 1)])
    before = contents(long, 2)[1]
    corrupt_entries(tmp_path / "2.db", 8)
    with closing(open_storage(long, peer=me.peer)) as store:
        assert store.shared.repairs.mark_faulty(me, 8)
        log = store.log(me)
        log.write(WriteBatch(hard_state=msgspec.structs.replace(log.hard_state, term=5)))
    for _ in range(2):  # planning changes nothing
        with pytest.raises(ConfigError, match="`mosaik recover repair`"):
            make_plan([short, long])
    assert main(["recover", "repair", short, long]) == 0
    if len(voters) == 3:
        with pytest.raises(ConfigError, match="2 of 3 voters are left"):
            make_plan([short, long])
    else:
        assert make_plan([short, long]).chosen == long
    hard, after = contents(long, 2)
    assert (hard.term, after) == (5, before)


def test_repair_restores_faulty_log_within_one_segment(tmp_path: Path) -> None:
    """The watermark moved back to the intact prefix, so it does not record the original end."""
    urls = [survivor(tmp_path, each, voters=(1, 2, 3, 4), count=20) for each in (1, 2)]
    before = contents(urls[1], 2)[1]
    corrupt_entries(tmp_path / "2.db", 8, 15)
    me = identity(peer=replica(2).peer)
    with closing(open_storage(urls[1], peer=me.peer)) as store:
        assert store.shared.repairs.mark_faulty(me, 8)
        log = store.log(me)
        log.write(WriteBatch(hard_state=msgspec.structs.replace(log.hard_state, term=5)))
    assert main(["recover", "repair", *urls]) == 0
    assert contents(urls[1], 2)[1] == before


def test_salvage_keeps_entries_before_corruption(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    only = survivor(tmp_path, 1, count=500)
    corrupt_entries(tmp_path / "1.db", 480)
    file, target = str(tmp_path / "kept.backup"), f"sqlite://{tmp_path}/new.db"
    assert main(["log", "backup", only, file]) == 1
    assert main(["log", "backup", "--salvage", only, file]) == 0
    assert "the backup ends at entry 479" in capsys.readouterr().err
    assert main(["log", "restore", "--new-cluster", "--yes", file, target]) == 0
    assert "480 entries" in capsys.readouterr().out, "the last entry starts the new cluster"


@pytest.mark.slow_variants
@pytest.mark.parametrize("options", [["--new-cluster", "--yes"], []])
def test_salvage_drops_reference_to_corrupt_configuration(
    tmp_path: Path, options: list[str]
) -> None:
    """Otherwise a node on the restored store would fail to find that entry."""
    only, peer = survivor(tmp_path, 1), replica(1).peer
    members = Configuration(tuple(Member(replica(each), Role.VOTER) for each in (1, 2, 3, 4)))
    _ = append_corrupt_tail(tmp_path, 1, members, acknowledged=True)
    file, target = str(tmp_path / "kept.backup"), f"sqlite://{tmp_path}/new.db"
    assert main(["log", "backup", "--salvage", only, file]) == 0
    assert main(["log", "restore", *options, file, target]) == 0
    with closing(open_storage(target, peer=peer)) as store:
        result = recover(store.log(identity(peer=peer)), peer)
    assert [index for index, _ in result.configurations] == ([1, 101] if options else [1])


def test_salvage_refuses_log_that_lost_a_truncation(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The log ends with entries that were truncated and replaced by acknowledged ones."""
    url = survivor(tmp_path, 1, count=12)
    before = (tmp_path / "1.db").read_bytes()
    with closing(open_storage(url, peer=replica(1).peer)) as store:
        log = store.log(identity(peer=replica(1).peer))
        entry = log.get(8)
        assert entry is not None
        hard = msgspec.structs.replace(log.hard_state, term=3)
        run = entries(2, after=end_of([entry]), term=3, time_ms=9)
        log.write(WriteBatch(hard_state=hard, truncate_from=9, entries=run))
    (tmp_path / "1.db").write_bytes(before)
    file = tmp_path / "kept.backup"
    assert main(["log", "backup", "--salvage", url, str(file)]) == 1
    assert "lacks the last vote, truncation or other change" in capsys.readouterr().err
    assert not file.exists()


def test_salvage_refuses_log_with_corrupt_first_entry(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    url = survivor(tmp_path, 1, count=12)
    corrupt_entries(tmp_path / "1.db", 1)
    assert main(["log", "backup", "--salvage", url, str(tmp_path / "kept.backup")]) == 1
    assert "no intact entry precedes the corruption" in capsys.readouterr().err


def test_salvage_stops_at_entry_awaiting_repair(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The node detected the corruption while running, and no peer supplied the entry."""
    url = survivor(tmp_path, 1, count=500)
    corrupt_entries(tmp_path / "1.db", 480)
    with closing(open_storage(url, peer=replica(1).peer)) as store:
        assert store.shared.repairs.mark_faulty(identity(peer=replica(1).peer), 480)
    assert main(["log", "backup", "--salvage", url, str(tmp_path / "kept.backup")]) == 0
    output = capsys.readouterr().err
    assert "waits for a leader to supply it" in output
    assert "the backup ends at entry 479" in output
