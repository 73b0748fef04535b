"""``mosaik recover`` where the end of a log is damaged: how much of it goes on, and what that proves."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from mosaik.admin.force_new.apply import apply_plan
from mosaik.admin.force_new.plan import make_plan
from mosaik.cli import main
from mosaik.errors import ConfigError
from mosaik.groups.runtime.log.open import recover
from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.hard_state import WriteBatch
from mosaik.primitives.membership import (
    Configuration,
    Member,
    Role,
    configuration_codec,
)
from mosaik.storage import Repairable, open_storage
from tests.cli.recover.survivors import contents, damaged_since, replica, survivor
from tests.cli.stores import damage
from tests.storage.support import end_of, entries, identity


def test_a_damaged_end_is_cut_where_nobody_can_supply_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """As with an only voter whose learner, which may have had it, is gone for good."""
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
    watermark.write_bytes(early)  # it runs behind the acknowledgements
    damage(tmp_path / "1.db", 103, 111)
    file = str(tmp_path / "plan.json")
    assert main(["recover", "plan", url, "-o", file]) == 0
    out = capsys.readouterr().out
    assert f"{url} is corrupt after entry 102 and will be truncated there" in out
    assert "COMMANDS MAY BE LOST" in out
    assert "lost voters" not in out
    assert main(["recover", "apply", file, url, "--yes"]) == 0
    found, after = contents(url, 1)
    assert after[:100] == before
    assert [entry.index for entry in after[100:]] == [101, 102, 103]
    assert after[-1].kind is EntryKind.CONFIG
    assert found.configs == (1, 103)


def test_commands_that_were_cut_are_named_no_more(tmp_path: Path) -> None:
    url = survivor(tmp_path, 1, voters=(1,), count=2)
    _ = damaged_since(tmp_path, 1)
    assert apply_plan(make_plan([url]), url)
    hard, run = contents(url, 1)
    assert (len(run), hard.first_command) == (3, 0)


def test_whoever_a_damaged_end_admitted_may_have_gone_on(tmp_path: Path) -> None:
    """One of three voters is left, and made two changes that nobody can read."""
    _ = survivor(tmp_path, 1)
    members = Configuration(tuple(Member(replica(each), Role.VOTER) for each in (1, 2, 3)))
    admitted = members.with_member(Member(replica(4), Role.LEARNER))
    plan = make_plan(
        [damaged_since(tmp_path, 1, admitted, admitted.with_member(Member(replica(4), Role.VOTER)))]
    )
    assert not plan.complete


@pytest.mark.parametrize("promoted", [True, False])
def test_a_damaged_learner_may_have_gone_on_with_the_lost_voter(
    tmp_path: Path, promoted: bool
) -> None:
    """One of two voters is whole and heard of no promotion; the learner cannot say whether there was one."""
    learner = Member(replica(4), Role.LEARNER)
    urls = [survivor(tmp_path, each, voters=(1, 2), learner=learner) for each in (2, 4)]
    voters = Configuration(tuple(Member(replica(each), Role.VOTER) for each in (1, 2, 4)))
    _ = damaged_since(tmp_path, 4, *[voters] * promoted)
    plan = make_plan(urls)
    assert plan.chosen == urls[0]
    assert not plan.complete
    assert len(plan.possibly_promoted_learners) == 1


def test_a_log_that_others_can_mend_is_not_given_up_for_a_shorter_one(tmp_path: Path) -> None:
    """Two of four are left. That is no majority, and enough to give each other back what is damaged."""
    voters = (1, 2, 3, 4)
    short, long = (
        survivor(tmp_path, 1, voters=voters),
        survivor(tmp_path, 2, voters=voters, count=500),
    )
    damage(tmp_path / "2.db", 8)
    with pytest.raises(ConfigError, match="`mosaik recover repair` on these stores"):
        make_plan([short, long])
    assert make_plan([short]).chosen == short, "without the other one it is not waited for"


@pytest.mark.parametrize("voters", [(1, 2, 3), (1, 2, 3, 4)])
@pytest.mark.parametrize("shared_row", [False, True])
def test_a_log_that_waits_for_a_leader_is_not_given_up_for_a_shorter_one(
    tmp_path: Path, voters: tuple[int, ...], shared_row: bool
) -> None:
    """Its node did without an entry for a while, and voted; with whoever led then its end is lost, too."""
    short, long = (survivor(tmp_path, each, voters=voters, count=20) for each in (1, 2))
    me = identity(peer=replica(2).peer)
    with closing(open_storage(long, peer=me.peer)) as store:
        log = store.log(me)
        run = entries(9, after=log.last_id, term=3, time_ms=9)
        for at in range(0, 9, 9 if shared_row else 1):
            log.append(run[at : at + (9 if shared_row else 1)])
    before = contents(long, 2)[1]
    damage(tmp_path / "2.db", 8)
    with closing(open_storage(long, peer=me.peer)) as store:
        assert isinstance(store, Repairable)
        assert store.mark_faulty(me, 8)
        log = store.log(me)
        log.write(WriteBatch(hard_state=msgspec.structs.replace(log.hard_state, term=5)))
    for _ in range(2):  # looking changes nothing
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


def test_a_log_that_waits_and_ends_in_one_row_is_mended(tmp_path: Path) -> None:
    """The watermark followed what was left of it, and does not say how it ended."""
    urls = [survivor(tmp_path, each, voters=(1, 2, 3, 4), count=20) for each in (1, 2)]
    before = contents(urls[1], 2)[1]
    damage(tmp_path / "2.db", 8, 15)
    me = identity(peer=replica(2).peer)
    with closing(open_storage(urls[1], peer=me.peer)) as store:
        assert isinstance(store, Repairable)
        assert store.mark_faulty(me, 8)
        log = store.log(me)
        log.write(WriteBatch(hard_state=msgspec.structs.replace(log.hard_state, term=5)))
    assert main(["recover", "repair", *urls]) == 0
    assert contents(urls[1], 2)[1] == before


def test_of_the_only_log_that_is_left_all_before_the_damage_goes_on(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    only = survivor(tmp_path, 1, count=500)
    damage(tmp_path / "1.db", 480)
    file, target = str(tmp_path / "kept.backup"), f"sqlite://{tmp_path}/new.db"
    assert main(["log", "backup", only, file]) == 1
    assert main(["log", "backup", "--salvage", only, file]) == 0
    assert "the backup ends at entry 479" in capsys.readouterr().err
    assert main(["log", "restore", "--new-cluster", "--yes", file, target]) == 0
    assert "480 entries" in capsys.readouterr().out, "the last one begins the new history"


@pytest.mark.parametrize("anew", [["--new-cluster", "--yes"], []])
def test_a_log_whose_acknowledged_end_is_damaged_forgets_the_configuration_there(
    tmp_path: Path, anew: list[str]
) -> None:
    """A node that starts on what was restored would miss it."""
    only, peer = survivor(tmp_path, 1), replica(1).peer
    members = Configuration(tuple(Member(replica(each), Role.VOTER) for each in (1, 2, 3, 4)))
    _ = damaged_since(tmp_path, 1, members, acknowledged=True)
    file, target = str(tmp_path / "kept.backup"), f"sqlite://{tmp_path}/new.db"
    assert main(["log", "backup", "--salvage", only, file]) == 0
    assert main(["log", "restore", *anew, file, target]) == 0
    with closing(open_storage(target, peer=peer)) as store:
        found = recover(store.log(identity(peer=peer)), peer)
    assert [index for index, _ in found.configurations] == ([1, 101] if anew else [1])


def test_a_log_that_has_lost_more_than_entries_is_not_cut(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """It ends with entries that were truncated, and in whose place others were acknowledged."""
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


def test_nothing_is_no_backup(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    url = survivor(tmp_path, 1, count=12)
    damage(tmp_path / "1.db", 1)
    assert main(["log", "backup", "--salvage", url, str(tmp_path / "kept.backup")]) == 1
    assert "no intact entry precedes the corruption" in capsys.readouterr().err


def test_a_log_that_waits_for_a_leader_is_cut_where_it_waits(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Its node was started, met the damage, and nobody could give the entry back."""
    url = survivor(tmp_path, 1, count=500)
    damage(tmp_path / "1.db", 480)
    with closing(open_storage(url, peer=replica(1).peer)) as store:
        assert isinstance(store, Repairable)
        assert store.mark_faulty(identity(peer=replica(1).peer), 480)
    assert main(["log", "backup", "--salvage", url, str(tmp_path / "kept.backup")]) == 0
    said = capsys.readouterr().err
    assert "waits for a leader to supply it" in said
    assert "the backup ends at entry 479" in said
