"""`Project`: the releases of one chain, what `check` says of each, and the judge of all answers."""

import difflib
import json
import re
from collections import Counter
from collections.abc import Generator, Iterator, Set
from contextlib import contextmanager
from itertools import count
from random import Random
from typing import NamedTuple

import msgspec

from mosaik import Rejected
from mosaik.cli.schema.check import compare_with_file
from mosaik.cli.schema.file import SchemaFile, describe_machine, format_file
from mosaik.errors import CodecError, CommandFailed, VersionNotInForce
from mosaik.replica.apply.kind_choice import kind_of
from mosaik.state_machine.protocol.schema_change import SchemaChange, Verdict
from tests.groups.upgrades.chains.application import Application
from tests.groups.upgrades.chains.editor import Editor
from tests.groups.upgrades.chains.model import Call, Model, mentions
from tests.groups.upgrades.chains.release import Release
from tests.groups.upgrades.chains.rules import lost_attributes, narrows, refusals, retires


class Prediction(NamedTuple):
    """What members must do with a release.

    Attributes:
        must_refuse: Whether the rules or the data forbid it.
        may_refuse: Also true if it lacks an attribute to which only the default was assigned.
        removed_commands: Those of which `check` warns that no timer may hold them.
    """

    must_refuse: bool
    may_refuse: bool
    removed_commands: set[str]


@contextmanager
def developing(seed: int) -> Generator["Project"]:
    """Start a project. An error gets a note with the diffs of the releases, the steps and the seed."""
    project = Project(seed)
    try:
        yield project
        project.require_verdicts()
    except Exception as error:
        error.add_note("\n".join([*project.story, f"That was the chain of seed {seed}."]))
        raise
    finally:
        for application in project.applications:
            application.close()


class Project:
    """One chain's releases, and the model of its group.

    Attributes:
        applications: The code of each release, by its number.
        in_force: The release that the group has recorded last.
        counts: How often each kind of edit, fault and outcome has occurred.
    """

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.counts = Counter[str]()
        # With a generator of its own, the edits of a seed do not depend on the timing of the group.
        self._editor = Editor(Random(f"edits {seed}"))
        self._tags = count()
        first = self._editor.first()
        self.model = Model(first)
        self.in_force = Application(first)
        self.applications = [self.in_force]
        #: The member that each value of the enum has ever stood for.
        self._reserved = {plan.value: plan.name for plan in first.plans}
        self._wrong_verdicts: list[str] = []
        self.story = [first.source()]

    def note(self, event: str, detail: object = "") -> None:
        self.counts[event] += 1
        self.story.append(f"{event}: {detail}")

    def new_tag(self) -> str:
        return f"call{next(self._tags)}"

    def edit(self, old: Application) -> Application:
        """Draw the release after ``old``."""
        return self._load(self._editor.next(old.release, is_in_force=old is self.in_force), old)

    def needs_hotfix(self, new: Application) -> bool:
        """Draw whether an older branch follows. Most do so where both branches can take one position."""
        may_collide = not {"add enum member", "add stage"}.isdisjoint(new.release.edits)
        return self.rng.random() < (0.7 if may_collide else 0.25)

    def branch(self, base: Application, sibling: Application) -> Application:
        """Draw a release from ``base`` that knows nothing of ``sibling``."""
        return self._load(self._editor.branch(base.release, sibling.release), base)

    def correct(self, faulty: Application, base: Application) -> Application:
        """Draw the replacement of a release that only some members have had."""
        release = self._editor.correct(faulty.release, base.release)
        if "correct default" in release.edits:
            self.model.correct_default(release.records["Order"].fields[-1])
        return self._load(release, faulty)

    def _load(self, release: Release, old: Application) -> Application:
        self.note("release", f"{release.number}, {release.auto_upgrade=}, {release.edits}")
        self.counts.update(release.edits)
        before, after = (each.source().splitlines() for each in (old.release, release))
        names = f"release {old.number}", f"release {release.number}"
        self.story += difflib.unified_diff(before, after, *names, n=1, lineterm="")
        new = Application(release)
        self.applications.append(new)
        return new

    def predict(self, new: Application) -> Prediction:
        """Judge a release by the rules, and check it against the dump of the one in force."""
        old, release = self.in_force.release, new.release
        changes = _check(new, self.in_force)
        reasons = [*refusals(old, release)]
        self.story += [f"check of {new.number}: {each.verdict}: {each}" for each in changes]
        self._wrong_verdicts += [
            f"{it} release {new.number}" for it in _errors(changes, old, release)
        ]
        # A dump has neither the history nor the data of a group.
        taken = [it for it in release.plans if self._reserved.get(it.value, it.name) != it.name]
        reasons += [f"the value of {plan.name} is reserved" for plan in taken]
        lost = lost_attributes(old, release)
        reasons += [f"{name} has data" for name in lost if self.model.has_data(name)]
        self.story += [f"rules: {each}" for each in reasons]
        warnings = " ".join(each.text for each in changes if "no timer may hold" in each.advice)
        removed = set(re.findall(r"Shop\.(\w+)", warnings))
        may_refuse = bool(reasons) or any(map(self.model.was_assigned, lost))
        self.model.introduce(release)
        return Prediction(bool(reasons), may_refuse, removed)

    def require_verdicts(self) -> None:
        """Fail if `check` was wrong. That comes last, so that a chain first shows what harm it does."""
        assert not self._wrong_verdicts, self._wrong_verdicts[0]

    def may_be_blocked(self, new: Application) -> bool:
        """Return True if stored values or timers may keep a release from being recorded."""
        model = self.model
        is_held = any(model.passes_retired(it.values, new.release) for it in model.timers.values())
        return is_held or model.may_exceed(new.release)

    def put_in_force(self, new: Application) -> None:
        assert not self.model.exceeds(new.release), "a narrower type is in force despite the data"
        self.counts["narrowing"] += narrows(self.in_force.release, new.release)
        self.in_force = new
        self._reserved |= {plan.value: plan.name for plan in new.release.plans}
        self.model.put_in_force(new.release)

    def judge(
        self,
        call: Call,
        outcome: object,
        leaders: Set[Application],
        surely: Set[str],
        maybe: Set[str],
    ) -> None:
        """Check the result or the error of a call that had no effect before, and update the model.

        Args:
            leaders: The releases that may have run it.
            surely: The features that were in force.
            maybe: Those, and all others that may have been.
        """
        if isinstance(outcome, str):
            number, version, options = json.loads(outcome)
            leader = self.applications[int(number)]
            self.note("acknowledged call", f"by release {number}")
            self.counts["call to mixed members"] += len(leaders) > 1
            self._migrate(version, maybe)
            assert self._fits(call, leader, maybe), "an addition was used too early"
            for name, value in options.items():
                assert f"{name} {value}" in maybe, f"a container has the wrong {name}: {value}"
            self.model.apply(call, leader.release, options.get("maxlen"))
        elif any(self._may_fail(call, each.release) for each in leaders):
            self.note("call refused by narrower code", repr(outcome))
            is_typed = isinstance(
                outcome, VersionNotInForce | CodecError | CommandFailed | Rejected
            )
            assert is_typed, f"a call has failed: {outcome!r}"
        elif isinstance(outcome, VersionNotInForce):
            self.note("refused call", outcome)
            fits = (self._fits(call, each, surely & each.features, surely=True) for each in leaders)
            assert not all(fits), f"refused without a reason: {outcome}"
        else:
            needs = {*mentions(call.values), *call.edited_command}
            is_lacking = any(not needs <= each.features for each in leaders)
            assert is_lacking, f"a call has failed: {outcome!r}"
            assert isinstance(outcome, Rejected), f"a call has failed: {outcome!r}"

    def _may_fail(self, call: Call, leader: Release) -> bool:
        if call.edited_command:
            releases = leader, self.in_force.release
            return any(self.model.passes_retired(call.values, each) for each in releases)
        return self.model.may_exceed(leader)

    def require_state(self, text: object, release: Release, maybe: Set[str]) -> None:
        """Compare the result or the error of the query ``everything`` with the model."""
        if not isinstance(text, str):
            assert self.model.may_exceed(release), f"release {release.number} cannot read: {text!r}"
            self.note("read refused by narrower code", repr(text))
            return
        state = json.loads(text)
        self._migrate(state["migrated"], maybe)
        self.counts["fired timer"] += self.model.fire_timers(state)
        self.model.observe_defaults(state)
        differences = self.model.differences(state, release, maybe)
        assert not differences, f"a value has changed for release {release.number}: {differences}"
        self.counts["read"] += 1

    def _fits(
        self, call: Call, leader: Application, features: Set[str], *, surely: bool = False
    ) -> bool:
        writes = self.model.writes(call, leader.release)
        if surely:
            features = features - {
                slot.name for slot in self.in_force.release.slots() if slot.retired
            }
            if (
                call.command in {"store", "change"}
                and "values in Order" in leader.features - features
            ):
                return False
        return call.edited_command <= features and self.model.fits(writes, features, surely=surely)

    def _migrate(self, version: int, maybe: Set[str]) -> None:
        assert f"version {version}" in maybe, "a version was used too early"
        self.counts["migration"] += version > self.model.version
        self.model.migrate(version)


def _errors(changes: list[SchemaChange], old: Release, new: Release) -> Iterator[str]:
    """Say where the verdicts of `check` differ from the rules."""
    verdicts = {each.verdict for each in changes}
    if any(refusals(old, new)):
        if Verdict.NEEDS_MARK not in verdicts:
            yield "check accepts"
    elif Verdict.NEEDS_MARK in verdicts:
        yield "check refuses"
    elif narrows(old, new) and Verdict.NARROWING not in verdicts:
        yield "check does not say that the data must fit"
    elif not any(each.ends_rollback for each in changes):
        if any(refusals(new, old)):
            yield "check promises a way back from"
    elif not (any(refusals(new, old)) or narrows(new, old) or retires(new, old)):
        yield "check denies the way back from"


def _check(new: Application, deployed: Application) -> list[SchemaChange]:
    dumped = format_file(describe_machine(kind_of(deployed.shop())))
    return compare_with_file(kind_of(new.shop()), msgspec.json.decode(dumped, type=SchemaFile))
