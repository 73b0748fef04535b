"""Bugs in the expiry of idempotency keys, and in their repeats."""

import time
from functools import partial

import pytest

from mosaik.machines.machine.replication.leader.tip import Tip
from mosaik.replica.apply.replay.repeats import RepeatFilter
from mosaik.replica.sessions.keys.table import FirstUse, KeysAhead, KeyTable
from mosaik.replica.sessions.session_table import CachedResult, SessionTable, Skipped
from tests.planting import replaces, returns
from tests.simulation import Property, Scenario
from tests.simulation.bugs.bug import bug

__all__: list[str] = []

key_bug = partial(bug, keys=True, seeds=3)
_short_run = partial(
    Scenario, key_limit=100, clients=1, seconds=15.0, min_commands=0, min_faults=0, faults={}
)
_MAP, _MACHINE = _short_run(), _short_run(machine=True, upgrades=True)
#: The model of a `Machine` follows the log during the run, and so notices first.
_WRONG_DECISION = (Property.LOG_DECIDES_KEYS, Property.ADMITTED_RUN)


@key_bug(*_WRONG_DECISION)
def key_expires_by_the_clock_of_the_replica(patch: pytest.MonkeyPatch) -> None:
    """A replay or a lagging follower applies a repeat that the others have skipped."""
    find = KeyTable.find

    def find_now(table: KeyTable, hashes: bytes, time_ms: int) -> FirstUse | None:
        return find(table, hashes, time.time_ns() // 1_000_000)

    patch.setattr(KeyTable, "find", find_now)


@key_bug(*_WRONG_DECISION)
def key_lasts_until_its_page_is_freed(patch: pytest.MonkeyPatch) -> None:
    """A new command is skipped by the replicas that happen to hold its expired key."""
    find = KeyTable.find
    replaces(find, lambda table, hashes, _: find(table, hashes, 0)).plant(patch)


@key_bug(*_WRONG_DECISION, machine=True, scenario=_MACHINE)
def tip_finds_expired_keys(patch: pytest.MonkeyPatch) -> None:
    """The leader of a `Machine` does not run a command whose expired key is still in a page."""
    find = KeysAhead.find
    replaces(find, lambda table, hashes, _: find(table, hashes, 0)).plant(patch)


@key_bug(*_WRONG_DECISION, scenario=_MAP, seeds=10)
def longer_period_revives_keys(patch: pytest.MonkeyPatch) -> None:
    """A change of the limits does not keep the expired keys expired."""
    change = KeyTable.change_limits
    replaces(change, lambda table, limits, _: change(table, limits, 0)).plant(patch)


@key_bug(*_WRONG_DECISION)
def entry_without_arguments_is_a_first_use(patch: pytest.MonkeyPatch) -> None:
    """A repeat whose key has expired on the way uses the key again, and is acknowledged."""
    admit = SessionTable.admit

    def use_again(table, header, index, time_ms):
        outcome = admit(table, header, index, time_ms)
        if outcome is not Skipped.NO_COMMAND:
            return outcome
        table.record(header, index, time_ms, [None], {})
        return CachedResult(index, None)

    replaces(admit, use_again).plant(patch)


@key_bug(Property.LOG_DECIDES_KEYS, scenario=_MAP)
def purged_rejection_is_reported_as_applied(patch: pytest.MonkeyPatch) -> None:
    """A key does not record how its command has ended."""
    patch.setattr(f"{KeyTable.__module__}.stand_in_for", lambda _: b"")


@key_bug(Property.PURGED_STAYS_ERASED, scenario=_MAP)
def leader_logs_the_arguments_of_a_repeat(patch: pytest.MonkeyPatch) -> None:
    """The leader of a `StateMachine` does not look its commands up."""
    returns(RepeatFilter._is_repeat, False).plant(patch)


@key_bug(Property.PURGED_STAYS_ERASED, machine=True, scenario=_MACHINE)
def tip_logs_the_arguments_of_a_repeat(patch: pytest.MonkeyPatch) -> None:
    """The leader of a `Machine` logs the commands that it has not run as they came."""
    patch.setattr(f"{Tip.__module__}.without_command", lambda payload: payload)
