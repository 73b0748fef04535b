"""The two places in which a case runs: a `MachineHarness`, or a simulated group with clients.

An operation returns the error with which it has failed, for the model to judge.
"""

from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any, Final, Protocol

from mosaik import ConsensusConfig
from mosaik.coordination import watch
from mosaik.errors import (
    ConfigError,
    GroupMismatch,
    GroupTerminated,
    MosaikError,
    Offline,
    OutcomeUnknown,
    QueryOffline,
)
from mosaik.testing import MachineHarness
from tests.client.processes import ClientProcess
from tests.coordination.cluster import Cluster
from tests.groups.upgrades.crossing.release import Release
from tests.simulation.checks.release import Release as SimulatedRelease
from tests.simulation.world.node import SimNode

#: Virtual seconds. It outlasts an election.
_TIMEOUT: Final = 3


class Caller(Protocol):
    """A process that sends calls, and reads with the code of its release."""

    @property
    def release(self) -> Release: ...
    def execute(self, command: Any, key: str) -> Any: ...
    def query(self, query: Any) -> Any: ...
    def events(self, count: int) -> list[Any]: ...


class Deployment(Protocol):
    """Members whose code can be replaced. Nothing is recorded before `upgrade`."""

    #: The release of each member.
    releases: list[Release]

    def deploy(self, member: int, release: Release) -> BaseException | None:
        """Restart a member with a release, or with its old code if that is refused."""

    def lead(self, member: int) -> None: ...
    def upgrade(self) -> BaseException | None: ...
    def advance(self, seconds: float) -> None: ...
    def callers(self) -> Sequence[Caller]:
        """Return the callers. The first is a member."""
        ...


def _outcome(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except AssertionError:
        raise
    except Exception as error:  # The harness raises what would fail a command as it is.
        return error


class Harness:
    """One member, which is also the only caller. It is much cheaper than a group."""

    def __init__(self, release: Release) -> None:
        self.releases = [release]
        self._harness: MachineHarness[Any] = MachineHarness(release.shop)

    @property
    def release(self) -> Release:
        return self.releases[0]

    def deploy(self, member: int, release: Release) -> BaseException | None:
        try:
            self._harness.restart(release.shop, rollout=True)
        except ConfigError as error:
            return error
        self.releases[member] = release
        return None

    def lead(self, member: int) -> None:
        """Do nothing: the only member leads."""

    def upgrade(self) -> BaseException | None:
        try:
            self._harness.upgrade()
        except MosaikError as error:
            return error
        return None

    def advance(self, seconds: float) -> None:
        # A timer or a task that fails is tried again later. One that never succeeds is missed at the end.
        end_ms = self._harness.time_ms + seconds * 1000
        while _outcome(self._harness.advance, (end_ms - self._harness.time_ms) / 1000):
            pass
        while self._harness.tasks.list() and isinstance(
            _outcome(self._harness.run_tasks), Exception
        ):
            pass

    def callers(self) -> Sequence[Caller]:
        return [self]

    def execute(self, command: Any, key: str) -> Any:
        return _outcome(self._harness.execute, command)

    def query(self, query: Any) -> Any:
        return _outcome(self._harness.query, query)

    def events(self, count: int) -> list[Any]:
        raise NotImplementedError("a harness has no watches")


class _Member(SimNode):
    code: Release
    failure: BaseException | None = None

    def _create_machine(self) -> Any:
        self._context.ledger.releases[self.peer].add(SimulatedRelease())
        return self.code.shop()

    def _consensus_config(self) -> ConsensusConfig:
        return replace(super()._consensus_config(), auto_upgrade=False)

    def _on_terminated(self, loop: Any, _: object) -> None:
        self.terminated = self.loop is loop


_Work = Callable[[Any], Awaitable[Any]]


class _Process:
    """A member or a client as a `Caller`. ``run`` gives its handle to a coroutine function."""

    def __init__(self, release: Release, run: Callable[[_Work], Any]) -> None:
        self.release = release
        self._run = run

    def ask(self, work: _Work) -> Any:
        async def repeat(target: Any) -> Any:
            try:
                with suppress(Offline, QueryOffline, OutcomeUnknown):  # The lead may have moved.
                    return await work(target)
                return await work(target)
            except OutcomeUnknown:
                raise
            except MosaikError as error:
                return error

        return self._run(repeat)

    def execute(self, command: Any, key: str) -> Any:
        async def execute(target: Any) -> Any:
            reply = await target.execute(command, idempotency_key=key)
            return getattr(reply, "result", reply)

        return self.ask(execute)

    def query(self, query: Any) -> Any:
        return self.ask(lambda target: target.query(query))

    def events(self, count: int) -> list[Any]:
        """Replay the first events, up to the first error."""

        async def replay(target: Any) -> list[Any]:
            outcomes: list[Any] = []
            try:
                events = watch(target, type=self.release.type, since=0)
                while len(outcomes) < count:
                    outcomes.append(await anext(events))
            except MosaikError as error:
                outcomes.append(error)
            return outcomes

        replayed: list[Any] = self._run(replay)
        return replayed


class Group:
    """The members, and for each release a client that stays connected."""

    def __init__(
        self, cluster: Cluster, members: list[_Member], releases: Sequence[Release]
    ) -> None:
        self.releases = [member.code for member in members]
        self._cluster = cluster
        self._members = members
        self.clients = {
            it: ClientProcess(cluster, members, it.shop, timeout=_TIMEOUT) for it in releases
        }
        self._await_members()

    def _member(self, member: _Member) -> _Process:
        cluster = self._cluster
        return _Process(member.code, lambda work: cluster.run(member, work(member.group)))

    def _await_members(self) -> BaseException | None:
        """Return why a member has stopped, or None once all are online."""
        self._cluster.run_until(lambda: all(each.group for each in self._members))
        for member in self._members:
            outcome = self._member(member).ask(lambda group: group.when().online())
            if not isinstance(outcome, GroupTerminated):
                outcome = self._member(member).query(member.code.shop.journal())
            if isinstance(outcome, GroupTerminated):
                assert isinstance(outcome.__cause__, GroupMismatch), repr(outcome.__cause__)
                return outcome.__cause__
        return None

    def _restart(self, member: int, release: Release) -> BaseException | None:
        node = self._members[member]
        node.crash()
        self.releases[member] = node.code = release
        node.start()
        self._members.sort(key=lambda each: each is not node)
        try:
            return self._await_members()
        finally:
            self._members.sort(key=lambda each: each.name)

    def deploy(self, member: int, release: Release) -> BaseException | None:
        old = self.releases[member]
        if (error := self._restart(member, release)) is not None:
            again = self._restart(member, old)
            assert again is None, f"after a refusal, the old code is refused too: {again}"
        return error

    def lead(self, member: int) -> None:
        """Hand the lead to a member. The group may prefer the other one."""
        leader, target = self._cluster.leader, self._members[member]
        assert isinstance(leader, _Member)
        if leader is not target:
            self._member(leader).ask(lambda group: group.transfer_leadership(target.peer_id))

    def upgrade(self) -> BaseException | None:
        outcome = self._member(self._members[0]).ask(lambda group: group.upgrade())
        return outcome if isinstance(outcome, BaseException) else None

    def advance(self, seconds: float) -> None:
        self._cluster.run_for(seconds)

    def callers(self) -> Sequence[Caller]:
        leader = self._cluster.leader
        follower = next((each for each in self._members if each is not leader), self._members[0])
        return [
            self._member(follower),
            *(_Process(release, it.run) for release, it in self.clients.items()),
        ]


@contextmanager
def simulated_group(releases: Sequence[Release], size: int, seed: int) -> Generator[Group]:
    """Start a group whose members have the first release."""
    cluster = Cluster(seed, snapshot_entries=0, nodes=size)
    world = cluster.world
    with world.activate():
        assert world._directory is not None
        members = [_Member(world, cluster, f"n{it}", world._directory) for it in range(size)]
        world.nodes.extend(members)
        for member in members:
            member.code = releases[0]
            member.start()
        group = Group(cluster, members, releases)
        try:
            yield group
        finally:
            for client in group.clients.values():
                client.kill()
