"""The way on when the server that holds the stores of a whole group was restored from a backup."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from mosaik.admin.force_new.plan import plan_from_bytes
from mosaik.cli import main
from mosaik.errors import CorruptEntry
from mosaik.groups.runtime.log.open import recover
from mosaik.primitives.membership import Replica
from mosaik.storage import open_storage
from tests.cli.recover.survivors import replica, survivor
from tests.storage.support import entries, identity

pytest.importorskip("sqlalchemy")

from tests.storage.backends.sql.servers import ServerSubject
from tests.storage.backends.sql.test_rollback import Node

Capsys = pytest.CaptureFixture[str]


class Voter(Node):
    """One of three, each with a store and a data directory of its own."""

    def __init__(self, subject: ServerSubject, directory: Path, number: int) -> None:
        super().__init__(subject, directory / str(number))
        self.place.mkdir()
        self.peer = replica(number).peer
        survivor(directory, number, url=self.url)

    def starts(self, *, appends: int = 0) -> int:
        """How many entries it starts with."""
        with closing(open_storage(self.url, peer=self.peer, data_dir=self.place)) as store:
            log = store.log(identity(peer=self.peer))
            found = recover(log, self.peer).last_id
            log.append(entries(appends, found, term=2, time_ms=9))
            return found.index


@pytest.fixture
def voters(subject: ServerSubject, tmp_path: Path) -> list[Voter]:
    """They hold 110 of the 120 entries that they acknowledged."""
    made = [Voter(subject, tmp_path, number) for number in (1, 2, 3)]
    for each in made:
        each.starts(appends=10)
    made[0].backs_up()
    for each in made:
        each.starts(appends=10)
    made[0].restores()
    return made


@pytest.mark.slow
def test_all_that_is_left_is_served_again(
    voters: list[Voter], tmp_path: Path, capsys: Capsys
) -> None:
    """Step by step as the messages say."""
    for each in voters:
        with pytest.raises(
            CorruptEntry, match=r"RESET NOTHING.*`mosaik recover plan --rolled-back"
        ):
            each.starts()
    file = tmp_path / "plan.json"
    planning = ["recover", "plan", *[each.url for each in voters], "-o", str(file)]
    assert main(planning) == 1
    assert (
        "the server was restored from a backup: stop them all again, and make the plan with "
        in (capsys.readouterr().err)
    )
    assert main([*planning, "--rolled-back"]) == 0
    assert "COMMANDS MAY BE LOST" in capsys.readouterr().out
    plan = plan_from_bytes(file.read_bytes())
    voters.sort(key=lambda each: each.peer.hex() != plan.peer)
    for each, left in zip(voters, (111, 0, 0), strict=True):
        assert main(["recover", "apply", str(file), each.url, "--yes"]) == 0
        assert [each.starts() for _ in range(2)] == [left, left]


@pytest.mark.slow
@pytest.mark.parametrize("remembers", [True, False])
def test_a_node_without_which_the_group_goes_on_joins_anew(
    voters: list[Voter], capsys: Capsys, remembers: bool
) -> None:
    one = voters[0]
    with pytest.raises(CorruptEntry, match="`mosaik log reset --group"):
        one.starts()
    where = ["--data-dir", str(one.place)] if remembers else []
    assert main(["log", "reset", one.url, "--yes", *where]) == 0
    assert "empty, with the new store id" in capsys.readouterr().out
    with closing(open_storage(one.url, peer=one.peer, data_dir=one.place)) as store:
        hard = store.log(identity(peer=one.peer)).hard_state
    assert Replica(one.peer, hard.store, 0) != replica(1)
