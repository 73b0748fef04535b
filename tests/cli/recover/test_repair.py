"""``mosaik recover repair``: replacing corrupt entries with copies from the group's other stores."""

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
from tests.cli.stores import corrupt_entries
from tests.storage.support import end_of, entries, identity

FOUR = (1, 2, 3, 4)


@pytest.mark.slow
def test_two_stores_repair_each_other(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Without a quorum there is no leader, so running nodes would not even read these entries."""
    short = survivor(tmp_path, 1, voters=FOUR, count=100)
    long = survivor(tmp_path, 2, voters=FOUR, count=500)
    before = [contents(url, number) for number, url in enumerate([short, long], 1)]
    corrupt_entries(tmp_path / "1.db", 50)
    corrupt_entries(tmp_path / "2.db", 8, 9, 90)
    assert main(["recover", "repair", short, long]) == 0
    assert capsys.readouterr().out.splitlines() == [
        f"{short}: group 67726f7570: entries repaired: 1",
        f"{long}: group 67726f7570: entries repaired: 3",
    ]
    assert [contents(url, number) for number, url in enumerate([short, long], 1)] == before
    assert make_plan([short, long]).chosen == long
    assert main(["recover", "repair", short, long]) == 0
    assert capsys.readouterr().out.count("no corruption") == 2


def test_repair_reports_entries_that_no_store_has(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    short = survivor(tmp_path, 1, voters=FOUR, count=100)
    long = survivor(tmp_path, 2, voters=FOUR, count=2000)
    corrupt_entries(tmp_path / "2.db", 8, 1500)
    assert main(["recover", "repair", short, long, "--json"]) == 1
    results = json.loads(capsys.readouterr().out)
    assert [each["repaired"] for each in results] == [0, 1]
    assert [finding["first"] for finding in results[1]["remaining"]] == [1500]
    assert make_plan([short]).chosen == short, "as the refusal to plan advises"


@pytest.mark.slow
def test_repair_fills_gap_of_many_segments(tmp_path: Path) -> None:
    """The amount read from the other log grows until it covers the gap."""
    one, other = (survivor(tmp_path, each, voters=FOUR, count=4000) for each in (1, 2))
    before = contents(one, 1)
    corrupt_entries(tmp_path / "1.db", *range(5, 3500))
    assert main(["recover", "repair", one, other]) == 0
    assert contents(one, 1) == before


def test_repair_rejects_conflicting_entry_at_same_index(tmp_path: Path) -> None:
    """The other store has a divergent tail that was not truncated yet."""
    one, other = (survivor(tmp_path, each, voters=FOUR, count=100) for each in (1, 2))
    with closing(open_storage(other, peer=replica(2).peer)) as store:
        log = store.log(identity(peer=replica(2).peer))
        before = log.get(79)
        assert before is not None
        run = entries(30, after=end_of([before]), term=2, size=7, time_ms=9)
        log.write(WriteBatch(truncate_from=80, entries=run))
    corrupt_entries(tmp_path / "1.db", 85)
    assert main(["recover", "repair", one, other]) == 1
    assert main(["log", "verify", one]) == 1


def test_repair_requires_full_urls(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["recover", "repair", "one.db", "two.db"]) != 0
    assert "pass each store as a full URL" in capsys.readouterr().err


def test_repair_restores_adjacent_entries_larger_than_segment(tmp_path: Path) -> None:
    """A read returns at least one entry whatever its byte limit, so more entries may follow."""
    one, other = (survivor(tmp_path, each, voters=FOUR, count=10) for each in (1, 2))
    for number, url in enumerate([one, other], 1):
        with closing(open_storage(url, peer=replica(number).peer)) as store:
            log = store.log(identity(peer=replica(number).peer))
            log.append(entries(4, after=log.last_id, term=2, size=200_000, time_ms=9))
    before = contents(one, 1)
    corrupt_entries(tmp_path / "1.db", 12, 13)
    assert main(["recover", "repair", one, other]) == 0
    assert contents(one, 1) == before


def test_repair_terminates_and_reports_lost_truncation(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Both stores hold the truncated entry, but one had acknowledged its replacement."""
    one, other = (survivor(tmp_path, each, voters=FOUR, count=12) for each in (1, 2))
    for number, url in enumerate([one, other], 1):
        with closing(open_storage(url, peer=replica(number).peer)) as store:
            log = store.log(identity(peer=replica(number).peer))
            for _ in range(4):  # one segment per entry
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


def test_repair_refuses_duplicate_url(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    one = survivor(tmp_path, 1)
    assert main(["recover", "repair", one, one]) != 0
    assert "listed twice" in capsys.readouterr().err
