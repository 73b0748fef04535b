"""`run_case`: roll one edit through a group in which its type has some roles, and judge every answer.

Theory of operation
-------------------
`edits` lists the releases of a type, with values that mean the same in them. `roles` lists the uses that a
machine can make of a type. A case is an edit and one or more roles. Its seed draws the kind of class, and
what surrounds the type.

Each release takes these steps, as far as it is accepted:

1. One member gets it, follows, and then leads.
2. That member is rolled back.
3. Every member gets it, and it is recorded. If the data does not fit, every member is rolled back.

The release before the last then takes the first and the third, as a rollback. After each step, the callers
write each value and read all that has been written. They are a follower and a client of each release, so
old code reads new values, and new code reads old ones.

The `Model` allows two outcomes: a refusal that has had no effect, or the value that was written. Where the
documentation promises that an edit works, it allows no refusal either.
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from itertools import count
from random import Random
from typing import Any, Final

from mosaik.errors import ConfigError, DuplicateKey, ResultUnavailable
from tests.groups.upgrades.crossing.deployments import Caller, Deployment, Harness, simulated_group
from tests.groups.upgrades.crossing.edits import Edit, Promise
from tests.groups.upgrades.crossing.model import Model, Write
from tests.groups.upgrades.crossing.release import SHAPES, Case, Release
from tests.groups.upgrades.crossing.roles import DELAYS, ROLES, STEP, STORING, Role, Way

#: How often the longest delay passes before a timer or a task counts as lost.
_WAITS: Final = 5


def draw_case(edit: Edit, names: Sequence[str], seed: int) -> Case | None:
    """Return a case with those of the roles that the edit's type can have, or None if it can have none."""
    roles = [ROLES[name] for name in names]
    roles = [it for it in roles if edit.is_sortable or not it.is_sorted]
    roles = [it for it in roles if edit.is_hashable or it.way is not Way.KEYED]
    is_key = any(role.way in (Way.KEYED, Way.INDEXED) for role in roles)
    rng = Random(f"{seed} {edit.name} {names}")
    shapes = [it for it in SHAPES if edit.is_hashable or it != "Counter"]
    shape = rng.choice(shapes[:2] if is_key else shapes)
    if not edit.applies_to_keys and (is_key or shape == "Counter"):
        edit = replace(edit, promise=Promise.NOTHING)
    members = rng.choice((1, 1, 2))
    members = members if any(role.is_shared for role in roles) else 1
    return Case(edit, roles, rng.choice(edit.kinds), shape, members) if roles else None


def run_case(case: Case, seed: int) -> Counter[str]:
    """Run a case, and count what it has exercised."""
    with ExitStack() as stack:
        releases = [Release(case, number) for number in range(len(case.edit.releases))]
        for release in releases:
            stack.callback(release.close)
        model = Model(case.edit, releases)
        for release in releases:
            try:
                release.define_machine()
            except ConfigError as error:
                model.check_undefined(release, error)
                return Counter(["refused definition"])
        deployment: Deployment
        if any(role.is_shared for role in case.roles):
            deployment = stack.enter_context(simulated_group(releases, case.members, seed))
        else:
            deployment = Harness(releases[0])
        rollout = _Rollout(case, model, deployment)
        rollout.run(releases)
        return rollout.counts


class _Rollout:
    def __init__(self, case: Case, model: Model, deployment: Deployment) -> None:
        self.counts = Counter[str]()
        self._case = case
        self._model = model
        self._deployment = deployment
        self._members = range(len(deployment.releases))
        self._tags = (f"call {number}" for number in count())
        #: The values that would keep a narrower release out of force. They are written once it is in force.
        self._withheld: set[int] = set()
        #: The first call that has returned each value under each recorded release.
        self._retried: dict[tuple[int, Release], Write] = {}

    def run(self, releases: Sequence[Release]) -> None:
        edit = self._case.edit
        if edit.promise is Promise.WORKS_IF_DATA_FITS:
            self._withheld = releases[0].values.keys() - releases[1].values.keys()
        self._exchange()
        if all(self._roll_out(release) for release in releases[1:]):
            self._model.promise = edit.promise_back
            self._roll_out(releases[-2])
        self._await_deliveries()

    # The operator

    def _roll_out(self, new: Release) -> bool:
        """Return True if a release has come into force. Afterwards every member has the one in force."""
        model, deployment, old = self._model, self._deployment, self._model.in_force
        if not self._deploy(new, [0]):
            self._exchange()
            return False
        for leader in reversed(self._members):
            deployment.lead(leader)
            self._exchange()
        if new.number > old.number:
            self._deploy(old, [0])
            self._exchange()
        if self._deploy(new, self._members):
            if (error := deployment.upgrade()) is None:
                self.counts["recorded release"] += 1
                model.put_in_force(new)
                self._withheld.clear()
            else:
                self.counts["release blocked by data"] += 1
                model.check_refusal(new, error)
        self._deploy(model.in_force, self._members)
        self._exchange()
        return model.in_force is new

    def _deploy(self, release: Release, members: Sequence[int]) -> bool:
        deployment = self._deployment
        for member in members:
            if deployment.releases[member] is not release:
                print(f"deploy {release} to member {member}")
                if (error := deployment.deploy(member, release)) is not None:
                    self.counts["refused release"] += 1
                    self._model.check_refusal(release, error)
                    return False
                self._model.deployed = {*deployment.releases}
        return True

    def _await_deliveries(self) -> None:
        for _ in range(_WAITS):
            if not self._model.undelivered(self._read_journal()):
                return
            self._deployment.advance(max(DELAYS))
        missing = self._model.undelivered(self._read_journal())
        assert not missing, f"arguments have not arrived exactly once: {missing}"

    # The callers

    def _exchange(self) -> None:
        """Let every caller write every value, and then read everything."""
        newest = self._model.in_force.number + 1  # Later releases have not been written yet.
        callers = [it for it in self._deployment.callers() if it.release.number <= newest]
        for role in self._case.roles:
            is_personal = role.name in ("argument", "result", "rejection")
            for caller in callers if is_personal else callers[:1]:
                # Only an argument is built by the caller. The leader builds the others from their numbers.
                is_argument = role.name == "argument"
                numbers = (
                    caller.release.values if is_argument else range(len(self._case.edit.values))
                )
                for number in numbers:
                    if number not in self._withheld:
                        self._write(caller, Write(next(self._tags), role, number))
            for caller in callers if role.is_shared else callers[:1]:
                self._read(caller, role)
        if any(role.is_delayed for role in self._case.roles):
            self._deployment.advance(STEP)
        self._read_journal()

    def _send(self, caller: Caller, write: Write) -> Any:
        release, name = caller.release, write.role.name
        argument = release.values[write.number] if name == "argument" else write.number
        outcome = caller.execute(
            getattr(release.shop, f"put_{name}")(write.tag, argument), write.tag
        )
        print(f"{write.tag} by {release}: value {write.number} as {name} -> {outcome!r}")
        return outcome

    def _write(self, caller: Caller, write: Write) -> None:
        model, release, role = self._model, caller.release, write.role
        outcome = self._send(caller, write)
        if isinstance(outcome, release.declined):
            self._check_returned(release, write, getattr(outcome, "value", NotImplemented))
        elif isinstance(outcome, DuplicateKey):
            assert write.number in {it.number for it in model.written(role)}, "no duplicate"
        elif isinstance(outcome, ResultUnavailable):
            assert write.number not in release.values, f"refused after its effect: {outcome}"
            if role.way is not Way.RAISED:
                model.writes[write.tag] = write
        elif isinstance(outcome, Exception):
            self.counts["refused call"] += 1
            model.check_failure(release, [write.number], outcome)
        else:
            model.check_success(release, write)
            if role.way is Way.RETURNED:
                self._check_returned(release, write, outcome)
                self._retried.setdefault((write.number, model.in_force), write)

    def _check_returned(self, reader: Release, write: Write, outcome: object) -> None:
        if isinstance(outcome, Exception):
            self._model.check_failure(reader, [write.number], outcome)
        else:
            self.counts["returned value"] += 1
            self._model.check_value(write, reader, reader.show(outcome))

    def _read(self, caller: Caller, role: Role) -> None:
        model, release, writes = self._model, caller.release, self._model.written(role)
        if role.way is Way.RETURNED:
            for write in self._retried.values():
                self._check_returned(release, write, self._send(caller, write))
        elif role.way is Way.EMITTED:
            for write, event in zip(writes, caller.events(len(writes)), strict=False):
                assert getattr(event, "key", write.tag) == write.tag, "an event is missing"
                self._check_returned(release, write, getattr(event, "value", event))
        elif role.way in STORING:
            answer = caller.query(
                getattr(release.shop, f"read_{role.name}")(model.lookups(role, release))
            )
            if isinstance(answer, Exception):
                model.check_failed_read(release, role, answer)
            elif role.way is Way.STORED:
                model.check_stored(role, release, answer)
            elif role.way is Way.KEYED:
                model.check_keys(role, release, *answer)
            else:
                model.check_index(role, release, *answer)

    def _read_journal(self) -> list[tuple[str, int, str]]:
        caller = self._deployment.callers()[0]
        answer = caller.query(caller.release.shop.journal())
        assert not isinstance(answer, Exception), f"the journal cannot be read: {answer!r}"
        applied, received = answer
        self._model.check_journal(applied, received)
        return [*received]
