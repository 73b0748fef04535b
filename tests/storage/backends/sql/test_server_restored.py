"""Recovery after the server that holds all stores of a group was restored from a backup."""

from contextlib import closing
from pathlib import Path

import pytest

from mosaik.admin.force_new.plan import plan_from_bytes
from mosaik.cli import main
from mosaik.errors import CorruptEntry
from mosaik.primitives.membership import Replica
from mosaik.replica.log.open import recover
from mosaik.storage import open_storage
from tests.cli.recover.survivors import replica, survivor
from tests.storage.support import entries, identity

pytest.importorskip("sqlalchemy")

from tests.storage.backends.sql.node import Node
from tests.storage.backends.sql.servers import ServerUnderTest

Capsys = pytest.CaptureFixture[str]


class Voter(Node):
    """One of three voters, each with its own store and data directory."""

    def __init__(self, subject: ServerUnderTest, directory: Path, number: int) -> None:
        super().__init__(subject, directory / str(number))
        self.place.mkdir()
        self.peer = replica(number).peer
        survivor(directory, number, url=self.url)

    def start(self, *, appends: int = 0) -> int:
        """Open the log as a starting node does, append to it, and return its length before that."""
        with closing(open_storage(self.url, peer=self.peer, data_dir=self.place)) as store:
            log = store.log(identity(peer=self.peer))
            found = recover(log, self.peer).last_id
            log.append(entries(appends, found, term=2, time_ms=9))
            return found.index


@pytest.fixture
def voters(subject: ServerUnderTest, tmp_path: Path) -> list[Voter]:
    """Three voters whose stores were rolled back from 120 acknowledged entries to 110."""
    made = [Voter(subject, tmp_path, number) for number in (1, 2, 3)]
    for each in made:
        each.start(appends=10)
    made[0].back_up()
    for each in made:
        each.start(appends=10)
    made[0].restore()
    return made


@pytest.mark.slow
def test_recover_plan_with_rolled_back_keeps_the_surviving_entries(
    voters: list[Voter], tmp_path: Path, capsys: Capsys
) -> None:
    """Follows the instructions in the error messages step by step."""
    for each in voters:
        with pytest.raises(
            CorruptEntry, match=r"RESET NOTHING.*`mosaik recover plan --rolled-back"
        ):
            each.start()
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
        assert [each.start() for _ in range(2)] == [left, left]


@pytest.mark.slow
@pytest.mark.parametrize("with_watermark", [True, False])
def test_log_reset_turns_a_rolled_back_store_into_a_new_replica(
    voters: list[Voter], capsys: Capsys, with_watermark: bool
) -> None:
    one = voters[0]
    with pytest.raises(CorruptEntry, match="`mosaik log reset --group"):
        one.start()
    where = ["--data-dir", str(one.place)] if with_watermark else []
    assert main(["log", "reset", one.url, "--yes", *where]) == 0
    assert "reset; new store id" in capsys.readouterr().out
    with closing(open_storage(one.url, peer=one.peer, data_dir=one.place)) as store:
        hard = store.log(identity(peer=one.peer)).hard_state
    assert Replica(one.peer, hard.store, 0) != replica(1)
