"""`Chain`: roll a series of random releases through three members, and check all that they answer.

Theory of operation
-------------------
The members run in the simulator's world, so a seed repeats a chain exactly. Each release is first given to
``mosaik schema check``, with the dump of the one in force. Then it is deployed, whatever the verdict:

* `check` and the members must refuse it if and only if `rules` does. A member also refuses code that lacks
  the command of a timer or an attribute with data, or that reuses the value of an enum member.
* Until every member has it, a canary may lead, be rolled back, run beside another branch, or get a corrected
  release. A member may be down meanwhile, and miss the release. No member whose code was accepted may stop.
* If it has a narrower type than some stored value, it must not be recorded, and is rolled back.
* Once it is recorded, the previous release or a hotfix of that is deployed, under the same rules.

Commands run between all of these steps, through any member or an old client. Only one is outstanding, and it
is repeated with its idempotency key until its outcome is known, so the `Model` needs no search for an order.
A result names the release that ran the command. Every read must equal the model. Only code that is
too narrow for the data may fail instead.

Nobody can tell at which moment a release is recorded. So the chain keeps two bounds on the features in force.
A command that needs more than the upper one must be refused, and one within the lower one must succeed.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from mosaik.errors import (
    GroupMismatch,
    GroupTerminated,
    Offline,
    OutcomeUnknown,
    QueryOffline,
    VersionNotInForce,
)
from tests.coordination.cluster import Cluster
from tests.groups.upgrades.chains.application import Application
from tests.groups.upgrades.chains.calls import draw_call, encode
from tests.groups.upgrades.chains.members import Caller, Member, OldClient, three_members
from tests.groups.upgrades.chains.model import FIXED_COMMANDS, NEVER, Call, mentions
from tests.groups.upgrades.chains.project import Project, developing
from tests.groups.upgrades.chains.rules import may_stay_pending

_ATTEMPTS: Final = 30
_TIMEOUT: Final = 5
#: Virtual seconds in which bonds form, and a leader records what is due.
_SETTLING: Final = 4
_TRANSIENT: Final = (Offline, QueryOffline, OutcomeUnknown, GroupTerminated, TimeoutError)

_Work = Callable[[Any, Application], Awaitable[Any]]


def run_chain(seed: int, releases: int) -> Counter[str]:
    """Run a chain, and count what it has exercised."""
    with developing(seed) as project:
        snapshot_entries = project.rng.choice((0, 6, 20))
        with three_members(project.applications[0], seed, snapshot_entries) as (cluster, members):
            chain = Chain(project, cluster, members)
            try:
                chain.run(releases)
            finally:
                chain.close_client()
        return project.counts


class Chain:
    """A group, its operator and its callers."""

    def __init__(self, project: Project, cluster: Cluster, members: list[Member]) -> None:
        self._project = project
        self._counts, self._rng, self._model = project.counts, project.rng, project.model
        self._cluster = cluster
        self._members = members
        #: The release that every member had last, and the one that is being rolled out.
        self._old = self._new = members[0].application
        self._surely_in_force = self._maybe_in_force = self._old.features
        self._client: OldClient | None = None
        self._acknowledged: list[tuple[Call, str]] = []
        self._refused: list[Call] = []

    def run(self, releases: int) -> None:
        self._await_members()
        self._serve(12)
        for _ in range(releases):
            self._release()
        self._finish()

    def _note(self, event: str, detail: object = "") -> None:
        self._project.note(event, f"at {self._cluster.now:.3f} s {detail}")

    # The operator

    def _release(self) -> None:
        """Edit the deployed release, and try to roll the result out."""
        rng, project, old = self._rng, self._project, self._old
        if not self._attempt(project.edit(old), has_detours=True):
            return
        new = self._old
        if project.needs_hotfix(new):
            self._note("hotfix from an older branch")
            self._attempt(project.branch(old, new))
        elif rng.random() < 0.7 and self._attempt(old):
            self._note("rollback after recording")
            if rng.random() < 0.5:
                self._attempt(new)

    def _attempt(self, new: Application, *, has_detours: bool = False) -> bool:
        """Return True if a release, or its correction, has come into force. All members end with one code."""
        if self._admit(new):
            self._new = new
            if not has_detours or self._take_detour():
                self._roll_out(may_wait=has_detours)
        has_succeeded = self._old is not self._new and self._new is self._project.in_force
        self._old = self._new = self._members[0].application
        self._refused.clear()
        self.close_client()
        return has_succeeded

    def _admit(self, new: Application) -> bool:
        """Require the refusals that are due, and return True if members must accept the release now."""
        prediction = self._project.predict(new)
        if prediction.must_refuse:
            self._require_refusal(new, "refused release")
        if prediction.may_refuse:
            return False
        if self._new is self._old and (held := self._hold_commands(self._old, lacking=new)):
            assert held <= prediction.removed_commands, "check does not warn of the timer"
            self._require_refusal(new, "release refused for a timer")
        self._drop_timers(lacking=new)
        return True

    def _finish(self) -> None:
        """Let the timers fire, and read the state from the disks."""
        self._await_timers(lambda _: True)
        for member in self._members:
            member.crash(power_loss=True)
        self._start_members()
        self._await_members()
        for member in self._members:
            self._read(member)
        self._counts["restored snapshot"] += sum(
            member.disk.contents is not None and member.disk.contents.snapshot is not None
            for member in self._members
        )

    def _take_detour(self) -> bool:
        """Perhaps try the new release on some members first. Return False if it is abandoned."""
        rng = self._rng
        detour = rng.choice((None, None, self._roll_back, self._run_rival, self._miss_release))
        if detour is None:
            return True
        canary = self._any_member()
        self._deploy(canary, self._new)
        self._await_members()
        self._note("canary leads")
        self._lead(canary)
        self._serve(5)
        detour()
        if rng.random() < 0.2:
            self._note("abandoned release")
            self._deploy_to(self._lacking(self._old), self._old)
            return False
        return True

    def _lacking(self, application: Application) -> list[Member]:
        """Return the members that have other code, in a random order."""
        members = [each for each in self._members if each.application is not application]
        return self._rng.sample(members, len(members))

    def _roll_back(self) -> None:
        self._deploy_to(self._lacking(self._new)[: self._rng.randrange(2)], self._new)
        self._deploy_to(self._lacking(self._old), self._old)
        self._note("rollback halfway")
        if self._rng.random() < 0.7:
            self._correct()

    def _correct(self) -> None:
        corrected = self._project.correct(self._new, self._old)
        if not self._project.predict(corrected).may_refuse:
            self._note("corrected release")
            self._new = corrected

    def _run_rival(self) -> None:
        rival = self._project.branch(self._old, self._new)
        if self._admit(rival):
            self._note("two branches at once")
            self._deploy_to(self._lacking(self._new)[:1], rival)

    def _miss_release(self) -> None:
        """Let two members serve with the new release, and the third return with the one after it."""
        second, absent = self._lacking(self._new)
        self._deploy_to([second], self._new)
        self._note("member misses a release", absent.name)
        self._kill(absent)
        self._members.remove(absent)
        self._serve(8)
        self._members.append(absent)
        missed = self._new
        self._correct()
        self._deploy_to([absent], self._old if self._new is missed else self._new)

    def _roll_out(self, *, may_wait: bool) -> None:
        rng, old, new = self._rng, self._old, self._new
        *others, last = self._lacking(new)
        self._deploy_to(others, new)
        may_be_blocked = self._project.may_be_blocked(new)
        self._deploy(last, new)
        if new.release.auto_upgrade and rng.random() < 0.6:
            self._kill_around_record()
        self._await_members()
        if may_be_blocked:
            if self._is_blocked():
                self._deploy_to(self._lacking(old), old)
                return
        else:
            self._serve(2)
            may_wait &= not new.release.auto_upgrade and may_stay_pending(old.release, new.release)
            if may_wait and rng.random() < 0.5:
                self._note("release left pending")
                self._execute(Call(self._project.new_tag(), "audit"))
                self._serve(6)
                return
        self._put_in_force(new)
        self._repeat_refused()
        self._serve(6)

    def _is_blocked(self) -> bool:
        """Ask for the upgrade, and return True if the leader refuses it."""
        self._cluster.run_for(_SETTLING)
        outcome = self._ask(lambda group, _: group.upgrade())
        if isinstance(outcome, VersionNotInForce):
            self._note("release blocked by data", outcome)
            self._surely_in_force = self._maybe_in_force = self._project.in_force.features
        return isinstance(outcome, VersionNotInForce)

    def _deploy(self, member: Member, application: Application) -> None:
        self._note("deploy", f"release {application.number} to {member.name}")
        self._kill(member)
        member.application = application
        member.start()
        is_everywhere = all(each.application is application for each in self._members)
        if is_everywhere and application.release.auto_upgrade:
            self._allow(application)

    def _deploy_to(self, members: list[Member], application: Application) -> None:
        for member in members:
            self._deploy(member, application)
            self._await_members()
            if self._rng.random() < 0.4:
                self._lead(member)
            self._serve(self._rng.randrange(7))

    def _allow(self, application: Application) -> None:
        self._maybe_in_force = self._maybe_in_force | application.features
        self._surely_in_force = self._surely_in_force & application.features

    def _put_in_force(self, application: Application) -> None:
        self._allow(application)
        if not application.release.auto_upgrade:
            self._note("upgrade()")
            if self._rng.random() < 0.4:
                self._start(self._any_member(), lambda group, _: group.upgrade())
                self._kill_around_record()
                self._await_members()
            self._cluster.run_for(_SETTLING)
            assert self._ask(lambda group, _: group.upgrade()) == application.release.version
        else:
            self._cluster.run_for(_SETTLING)
        self._surely_in_force = self._maybe_in_force = application.features
        self._project.put_in_force(application)
        self._read(self._any_member())

    def _require_refusal(self, application: Application, event: str) -> None:
        member = self._any_member()
        deployed = member.application
        self._note(event, f"of release {application.number} on {member.name}")
        self._kill(member)
        member.application = application
        member.start()
        self._await(member)
        if not member.terminated:
            self._read(member)
        assert isinstance(member.failure, GroupMismatch), f"not refused: {member.failure!r}"
        self._deploy_to([member], deployed)
        self._read(member)

    def _lead(self, member: Member) -> None:
        leader = self._cluster.leader
        assert isinstance(leader, Member)
        if leader is not member:
            task = self._start(leader, lambda group, _: group.transfer_leadership(member.peer_id))
            self._cluster.run_until(task.done)

    # Faults

    def _kill(self, member: Member) -> None:
        self._counts["kill of the leader" if member.is_leader else "kill of a follower"] += 1
        member.crash(power_loss=self._rng.random() < 0.2)

    def _kill_some(self, event: str) -> None:
        leaders = [each for each in self._members if each.is_leader]
        victims = self._rng.choice((leaders, leaders, [self._any_member()], self._members))
        self._note(event, [each.name for each in victims])
        for member in victims:
            self._kill(member)
        self._cluster.run_for(self._rng.choice((0, 0.1, 1.5)))
        self._start_members()

    def _kill_around_record(self) -> None:
        """Kill just before a leader appends a record, or within moments of that."""
        cluster, earlier = self._cluster, [each.proposal for each in self._members]

        def is_proposed() -> bool:
            return any(each.proposal not in (None, *earlier) for each in self._members)

        deadline = cluster.now + self._rng.choice((0.02, 2, 2, 2))
        while not is_proposed() and cluster.now < deadline:
            cluster.run_for(0.001)
        event = "kill at the record" if is_proposed() else "kill before the record"
        cluster.run_for(self._rng.choice((0, 0.002, 0.01)))
        self._kill_some(event)

    def _start_members(self) -> None:
        for member in self._members:
            member.start()
        self._cluster.run_until(lambda: all(each.group is not None for each in self._members))

    def _await(self, member: Member) -> None:
        """Wait until a member is online or has stopped."""
        self._cluster.run_until(lambda: member.group is not None)
        task = self._start(member, lambda group, _: group.when().online())
        self._cluster.run_until(task.done)
        if isinstance(task.result(), GroupTerminated):
            self._cluster.run_until(lambda: member.terminated)

    def _await_members(self) -> None:
        for member in self._members:
            self._await(member)
        self._require_running()

    def _require_running(self) -> None:
        for member in self._members:
            assert not member.terminated, f"{member.name} has stopped: {member.failure!r}"

    # Callers

    def _any_member(self) -> Member:
        return self._rng.choice(self._members)

    def _callers(self) -> list[Caller]:
        """Return the members, and sometimes a client with the previous release."""
        callers: list[Caller] = [*self._members]
        if self._client is None and self._old is not self._new and self._rng.random() < 0.1:
            self._client = OldClient(self._cluster, self._old)
        return callers if self._client is None else [*callers, self._client]

    def close_client(self) -> None:
        if self._client is not None:
            self._client.kill()
        self._client = None

    def _start(self, caller: Caller, work: _Work) -> asyncio.Task[Any]:
        """Start a request. The task returns its result or its error."""

        async def run(target: Any) -> Any:
            try:
                return await work(target, caller.application)
            except Exception as error:
                return error

        if isinstance(caller, Member):
            return self._cluster.start(caller, run(caller.group))
        return caller.start(run)

    def _ask(self, work: _Work, callers: Sequence[Caller] = (), *, kills: bool = False) -> Any:
        """Repeat a request until its outcome is known. With ``kills``, interrupt the first attempt."""
        for attempt in range(_ATTEMPTS):
            self._require_running()
            caller = self._rng.choice(callers or self._members)
            loop, task = caller.loop, self._start(caller, work)
            if kills and not attempt:
                self._cluster.run_for(self._rng.uniform(0, 0.02))
                self._kill_some("kill during a command")
            if caller.loop is loop:
                self._cluster.run_until(task.done)
            if task.done() and not task.cancelled() and not isinstance(task.result(), _TRANSIENT):
                return task.result()
            self._note("unknown outcome", f"on {caller.name}")
            self._cluster.run_for(0.3)
        raise AssertionError("the group does not answer")

    def _send(self, call: Call, *, kills: bool = False, is_retry: bool = False) -> Any:
        """Send a call through any of the callers whose code can express it. Return None if none can."""

        async def execute(target: Any, application: Application) -> Any:
            command = encode(call, application, self._model)
            try:
                reply = await target.execute(command, idempotency_key=call.tag, timeout=_TIMEOUT)
            except (Offline, OutcomeUnknown) as error:
                if "waits for the new schema" not in str(error):
                    raise
                # The rollout cannot go on while this call waits, so it is as good as refused.
                raise VersionNotInForce(str(error)) from error
            return getattr(reply, "result", reply)

        def can_express(features: set[str]) -> bool:
            return call.command in features and self._model.fits(call.values, features)

        callers = self._callers()
        if call.command not in FIXED_COMMANDS:
            callers = [each for each in callers if can_express(each.application.features)]
        # A client refuses what its member lacks without asking whether the key has been used.
        members = [each for each in callers if isinstance(each, Member)]
        if len(members) < len(self._members) and (members or is_retry):
            callers = [*members]
        return self._ask(execute, callers, kills=kills) if callers else None

    def _serve(self, commands: int) -> None:
        rng = self._rng
        for _ in range(commands):
            code = rng.choice(self._callers()).application.release
            tag = self._project.new_tag()
            call = draw_call(rng, tag, code, self._old.release, self._new.release, self._model)
            self._execute(call, kills=rng.random() < 0.1)
        if self._acknowledged and rng.random() < 0.6:
            self._retry(*rng.choice(self._acknowledged))
        self._read(self._any_member())

    def _execute(self, call: Call, *, kills: bool = False) -> bool:
        """Run a call that has had no effect yet, judge its outcome, and return True if it succeeded."""
        self._note("call", call)
        outcome = self._send(call, kills=kills)
        if outcome is not None:
            leaders = {each.application for each in self._members}
            self._project.judge(call, outcome, leaders, self._surely_in_force, self._maybe_in_force)
        if isinstance(outcome, VersionNotInForce):
            self._refused.append(call)
        if isinstance(outcome, str):
            self._acknowledged.append((call, outcome))
        return isinstance(outcome, str)

    def _retry(self, call: Call, result: str) -> None:
        self._note("attempt to retry", call.tag)
        if (outcome := self._send(call, is_retry=True)) is not None:
            assert outcome == result, f"the retry of {call} returned {outcome!r}"
            self._counts["retry"] += 1

    def _repeat_refused(self) -> None:
        """A refused call has left its key unused."""
        retired = {slot.name for slot in self._new.release.slots() if slot.retired}
        for call in self._refused[-3:]:
            if not any(each.partition(":")[0] in retired for each in mentions(call.values)):
                self._counts["refused call repeated"] += self._execute(call)

    def _read(self, member: Member) -> None:
        release = member.application.release
        text = self._ask(lambda group, code: group.query(code.shop.everything()), [member])
        self._project.require_state(text, release, self._maybe_in_force)
        for name in release.queries[-1:]:
            query = getattr(member.application.shop, name)()
            assert self._ask(lambda group, _: group.query(query), [member]) == name  # noqa: B023

    # Timers

    def _hold_commands(self, deployed: Application, *, lacking: Application) -> set[str]:
        """Return the commands that timers hold although a release lacks them. It may schedule one."""
        names = sorted(deployed.release.commands.keys() - lacking.features)
        if names and self._rng.random() < 0.5:
            item = {"@": "Item", "sku": "held"}
            tag = self._project.new_tag()
            self._execute(Call(tag, "later", self._rng.choice(names), {"item": item}, NEVER))
        return {it.command for it in self._model.timers.values() if it.after == NEVER} & {*names}

    def _drop_timers(self, *, lacking: Application) -> None:
        """Cancel or await the timers whose commands a release lacks."""
        for key, timer in [*self._model.timers.items()]:
            if timer.command not in lacking.features and timer.after == NEVER:
                assert self._execute(Call(f"forget {key}", "forget", key))
        self._await_timers(lambda timer: timer.command not in lacking.features)

    def _await_timers(self, is_awaited: Callable[[Call], bool]) -> None:
        for _ in range(_ATTEMPTS):
            if not any(it.after < NEVER and is_awaited(it) for it in self._model.timers.values()):
                return
            self._cluster.run_for(3)
            self._read(self._any_member())
        raise AssertionError("a timer does not fire")
