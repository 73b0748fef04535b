"""``mosaik recover repair``: what one store has lost and another one of the group can read."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from mosaik.admin.force_new.plan import make_plan
from mosaik.cli import main
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import open_storage
from tests.cli.recover.survivors import contents, replica, survivor
from tests.cli.stores import damage
from tests.storage.support import end_of, entries, identity

FOUR = (1, 2, 3, 4)


def test_two_that_are_left_give_each_other_back_what_each_has_lost(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Without a majority nobody leads, and their nodes would not even read these entries."""
    short = survivor(tmp_path, 1, voters=FOUR, count=100)
    long = survivor(tmp_path, 2, voters=FOUR, count=500)
    before = [contents(url, number) for number, url in enumerate([short, long], 1)]
    damage(tmp_path / "1.db", 50)
    damage(tmp_path / "2.db", 8, 9, 90)
    assert main(["recover", "repair", short, long]) == 0
    assert capsys.readouterr().out.splitlines() == [
        f"{short}: group 67726f7570: entries repaired: 1",
        f"{long}: group 67726f7570: entries repaired: 3",
    ]
    assert [contents(url, number) for number, url in enumerate([short, long], 1)] == before
    assert make_plan([short, long]).chosen == long
    assert main(["recover", "repair", short, long]) == 0
    assert capsys.readouterr().out.count("no corruption") == 2


def test_what_none_of_them_has_is_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    short = survivor(tmp_path, 1, voters=FOUR, count=100)
    long = survivor(tmp_path, 2, voters=FOUR, count=2000)
    damage(tmp_path / "2.db", 8, 1500)
    assert main(["recover", "repair", short, long, "--json"]) == 1
    made = json.loads(capsys.readouterr().out)
    assert [each["repaired"] for each in made] == [0, 1]
    assert [finding["first"] for finding in made[1]["remaining"]] == [1500]
    assert make_plan([short]).chosen == short, "as the refused plan says"


@pytest.mark.slow
def test_a_gap_of_many_rows_is_filled(tmp_path: Path) -> None:
    """More of the other log is read until it is long enough."""
    one, other = (survivor(tmp_path, each, voters=FOUR, count=4000) for each in (1, 2))
    before = contents(one, 1)
    damage(tmp_path / "1.db", *range(5, 3500))
    assert main(["recover", "repair", one, other]) == 0
    assert contents(one, 1) == before


def test_an_entry_that_another_leader_put_there_is_not_taken(tmp_path: Path) -> None:
    """The other store was not told yet that its end is to be truncated."""
    one, other = (survivor(tmp_path, each, voters=FOUR, count=100) for each in (1, 2))
    with closing(open_storage(other, peer=replica(2).peer)) as store:
        log = store.log(identity(peer=replica(2).peer))
        before = log.get(79)
        assert before is not None
        run = entries(30, after=end_of([before]), term=2, size=7, time_ms=9)
        log.write(WriteBatch(truncate_from=80, entries=run))
    damage(tmp_path / "1.db", 85)
    assert main(["recover", "repair", one, other]) == 1
    assert main(["log", "verify", one]) == 1


def test_a_path_names_no_store_of_several(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["recover", "repair", "one.db", "two.db"]) != 0
    assert "pass each store as a full URL" in capsys.readouterr().err


def test_neighbours_that_are_larger_than_a_row_are_put_back(tmp_path: Path) -> None:
    """However many bytes are asked for, at least one entry comes: that may not be all there is."""
    one, other = (survivor(tmp_path, each, voters=FOUR, count=10) for each in (1, 2))
    for number, url in enumerate([one, other], 1):
        with closing(open_storage(url, peer=replica(number).peer)) as store:
            log = store.log(identity(peer=replica(number).peer))
            log.append(entries(4, after=log.last_id, term=2, size=200_000, time_ms=9))
    before = contents(one, 1)
    damage(tmp_path / "1.db", 12, 13)
    assert main(["recover", "repair", one, other]) == 0
    assert contents(one, 1) == before


def test_a_store_that_lost_a_truncation_is_named_and_not_mended_for_ever(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Both hold the entry that was truncated, and one of them had acknowledged another in its place."""
    one, other = (survivor(tmp_path, each, voters=FOUR, count=12) for each in (1, 2))
    for number, url in enumerate([one, other], 1):
        with closing(open_storage(url, peer=replica(number).peer)) as store:
            log = store.log(identity(peer=replica(number).peer))
            for _ in range(4):  # each in a row of its own
                log.append(entries(1, after=log.last_id, term=2, time_ms=9))
    old = (tmp_path / "1.db").read_bytes()
    with closing(open_storage(one, peer=replica(1).peer)) as store:
        log = store.log(identity(peer=replica(1).peer))
        before = log.get(13)
        assert before is not None
        run = entries(1, after=end_of([before]), term=3, time_ms=9)
        hard = msgspec.structs.replace(log.hard_state, term=3)
        log.write(WriteBatch(hard_state=hard, truncate_from=14, entries=run))
    (tmp_path / "1.db").write_bytes(old)
    assert main(["recover", "repair", one, other]) == 1
    assert "it is not the entry that was acknowledged" in capsys.readouterr().out


def test_a_store_named_twice_is_a_mistake(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    one = survivor(tmp_path, 1)
    assert main(["recover", "repair", one, one]) != 0
    assert "listed twice" in capsys.readouterr().err
