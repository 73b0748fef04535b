"""`Client.execute_many`: its results, and errors that are true of the whole batch."""

from typing import Any, assert_type

import pytest

from mosaik import Machine, Rejected, command
from mosaik.client.client import combine
from mosaik.client.dispatch import intake
from mosaik.errors import (
    BatchRejected,
    CodecError,
    ConfigError,
    Offline,
    OutcomeUnknown,
    ResultUnavailable,
    WrongKey,
)
from mosaik.primitives.position import Applied
from mosaik.protocol.calls.results import Pending
from tests.support.members import SERVING, Members


class Tally(Machine, name="tally"):
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        if amount < 0:
            raise Rejected("negative")
        self.total += amount
        return self.total


@pytest.mark.slow
async def test_batch_returns_results_in_order_and_reports_rejections(members: Members) -> None:
    member = await members.start(SERVING, machine=Tally)
    async with member.client(Tally()) as client:
        applied = await client.execute_many([Tally.add(1)] * 1100)
        assert assert_type(applied.results, list[int]) == list(range(1, 1101))
        assert (len(applied), applied.end) == (1100, member.group.log_position.index)
        with pytest.raises(BatchRejected) as caught:
            await client.execute_many([Tally.add(1), Tally.add(-1), Tally.add(1)])
        assert caught.value.results[::2] == [1101, 1102]
        assert isinstance(caught.value.results[1], Rejected)


async def test_refused_batch_sends_no_command(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(intake, "MAX_CALLS", 3)
    invalid: Any = "not a command"
    member = await members.start(SERVING, machine=Tally)
    async with member.client(Tally()) as client:
        for commands, error in [
            ([], ConfigError),
            ([Tally.add(1), invalid], CodecError),
        ]:
            with pytest.raises(error):
                client.execute_many(commands)
        accepted = client.execute_many([Tally.add(1)] * 4)
        with pytest.raises(Offline) as caught:
            await client.execute_many([Tally.add(1)] * 300)
        assert len(caught.value.commands) == 300
        assert (await accepted).results == [1, 2, 3, 4]
        assert (await client.execute(Tally.add(1))).result == 5


OFFLINE, UNKNOWN = Offline("offline", []), OutcomeUnknown("unknown", [])
UNAVAILABLE = ResultUnavailable("unavailable", index=2)


@pytest.mark.parametrize(
    ("outcomes", "expected"),
    [
        ([OFFLINE, OFFLINE], Offline),
        ([WrongKey("key"), OFFLINE], WrongKey),
        ([Applied(1, None), OFFLINE], OutcomeUnknown),
        ([OFFLINE, UNKNOWN], OutcomeUnknown),
        ([OFFLINE, UNAVAILABLE], OutcomeUnknown),
        ([Applied(1, None), UNAVAILABLE], ResultUnavailable),
    ],
)
async def test_error_of_a_batch_is_true_of_all_its_commands(
    outcomes: list[Any], expected: type[Exception]
) -> None:
    parts = [Pending[Any]() for _ in outcomes]
    batch = combine(["a", "b"], parts)
    for part, outcome in zip(parts, outcomes, strict=True):
        (part.set_exception if isinstance(outcome, Exception) else part.set_result)(outcome)
    with pytest.raises(expected) as caught:
        await batch
    if isinstance(caught.value, Offline | OutcomeUnknown):
        assert list(caught.value.commands) == ["a", "b"]
