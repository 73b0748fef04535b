"""Bugs in read leases. `tests.consensus.mutants.lease` has subtler ones, which need only the core."""

from functools import partial

import pytest

from mosaik.consensus.raft import lease
from mosaik.replica.requests.reads import ReadQueue
from tests.planting import replaces
from tests.simulation import Property, Scenario
from tests.simulation.bugs.bug import bug
from tests.simulation.world.loop import VirtualLoop

__all__: list[str] = []

lease_bug = partial(bug, leases=True)
_short_run = partial(
    Scenario, leases=True, read_lease=1.5, clients=2, seconds=15.0, min_commands=0, min_faults=0
)


@lease_bug(Property.LEASE_COVERS_COMMITS, seeds=5)
def new_leader_does_not_wait_for_leases(patch: pytest.MonkeyPatch) -> None:
    """It commits while members still hold the read leases of an earlier term."""
    on_elected = lease.on_elected

    def commit_at_once(core):
        on_elected(core)
        core.leases.commits_from = core.leases.limited_until = core.lease_now

    replaces(on_elected, commit_at_once).plant(patch)


@lease_bug(Property.LEASE_COVERS_COMMITS, seeds=10, scenario=_short_run(faults={"pause": 2.0}))
def grant_ends_when_its_holder_stops_using_it(patch: pytest.MonkeyPatch) -> None:
    """The leader assumes that the holder's clock is as fast as its own."""
    grant_to = lease.grant_to

    def grant_without_margin(core, member):
        if seconds := grant_to(core, member):
            grants = core.leases.grants
            grants[member] = grants[member]._replace(until=core.lease_now + seconds * lease.USABLE)
        return seconds

    replaces(grant_to, grant_without_margin).plant(patch)


@lease_bug(Property.READ_LINEARIZABLE, seeds=5, ignored=[Property.LEASE_COVERS_COMMITS])
def commit_does_not_wait_for_holders(patch: pytest.MonkeyPatch) -> None:
    """A majority commits what a follower with a read lease has not stored."""
    limit_commit = lease.limit_commit

    def ignore_holders(core, index):
        limit, expiry = limit_commit(core, index)
        return (limit if core.lease_now < core.leases.commits_from else index), expiry

    replaces(limit_commit, ignore_holders).plant(patch)


@lease_bug(Property.READ_LINEARIZABLE, seeds=5)
def leased_read_does_not_wait_for_apply(patch: pytest.MonkeyPatch) -> None:
    """A query runs within its call, although the lease's index is not applied."""
    may_run = ReadQueue._may_run_inline
    replaces(may_run, lambda queue, _: may_run(queue, 0)).plant(patch)


@lease_bug(
    Property.READ_LINEARIZABLE,
    seeds=10,
    scenario=_short_run(faults={"suspend": 2.0}),
    ignored=[Property.LEASE_COVERS_COMMITS],
)
def lease_clock_stops_during_a_suspension(patch: pytest.MonkeyPatch) -> None:
    """The clock is outside the assumption, so a machine wakes up with a lease that has ended."""
    lease_time = VirtualLoop.lease_time

    def without_suspensions(loop):
        return lease_time(loop) - loop._hardware_time() + loop.time()

    replaces(lease_time, without_suspensions).plant(patch)
