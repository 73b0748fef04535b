"""`Project`: the releases of one chain, what `check` says of each, and the judge of all answers."""

import difflib
import json
import re
from collections import Counter
from collections.abc import Generator, Set
from contextlib import contextmanager
from itertools import count
from random import Random
from typing import NamedTuple

import msgspec

from mosaik import Rejected
from mosaik.cli.schema.check import compare_with_file
from mosaik.cli.schema.file import SchemaFile, describe_machine, format_file
from mosaik.errors import VersionNotInForce
from mosaik.groups.runtime.machine.kind_choice import kind_of
from mosaik.schema.change import SchemaChange, Verdict
from tests.groups.upgrades.chains.application import Application
from tests.groups.upgrades.chains.edits import REFUSED, UNTAGGED_RENAME, Editor
from tests.groups.upgrades.chains.model import Call, Model, mentions
from tests.groups.upgrades.chains.release import Release


class Prediction(NamedTuple):
    """What ``mosaik schema check`` says of a release. No timer may hold one of ``removed_commands``."""

    is_refused: bool
    ends_rollback: bool
    removed_commands: set[str]


@contextmanager
def developing(seed: int) -> Generator["Project"]:
    """Start a project. An error gets a note with the diffs of the releases, the steps and the seed."""
    project = Project(seed)
    try:
        yield project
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
        counts: How often each kind of edit, fault and outcome has occurred.
    """

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.counts = Counter[str]()
        self.model = Model()
        self._editor = Editor(self.rng)
        self._tags = count()
        first = self._editor.first()
        self.model.introduce(first)
        self.applications = [Application(first)]
        self.story = [first.source()]

    def note(self, event: str, detail: object = "") -> None:
        self.counts[event] += 1
        self.story.append(f"{event}: {detail}")

    def new_tag(self) -> str:
        return f"call{next(self._tags)}"

    def edit(self, old: Application, *, is_in_force: bool) -> tuple[Application, Prediction]:
        """Draw the release after ``old``, and check it against the dump of that."""
        release = self._editor.next(old.release, is_in_force=is_in_force)
        self.note("release", f"{release.number}, {release.auto_upgrade=}, {release.edits}")
        self.counts.update(release.edits)
        before, after = (each.source().splitlines() for each in (old.release, release))
        names = f"release {old.number}", f"release {release.number}"
        self.story += difflib.unified_diff(before, after, *names, n=1, lineterm="")
        new = Application(release)
        self.applications.append(new)
        changes = _check(new, old)
        self.story += [f"check: {each.verdict}: {each}" for each in changes]
        is_refused = any(each.verdict is Verdict.NEEDS_MARK for each in changes)
        if set(REFUSED) & set(release.edits):
            assert is_refused, "check accepts an edit that needs a mark"
        elif UNTAGGED_RENAME not in release.edits:
            assert not is_refused, "check refuses edits that need no further mark"
        if not is_refused:
            self.model.introduce(release)
        warnings = " ".join(each.text for each in changes if "no timer may hold" in each.advice)
        removed = set(re.findall(r"Shop\.(\w+)", warnings))
        return new, Prediction(is_refused, any(each.ends_rollback for each in changes), removed)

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
            number, version = json.loads(outcome)
            leader = self.applications[int(number)]
            self.note("acknowledged call", f"by release {number}")
            self.counts["call to mixed members"] += len(leaders) > 1
            self._migrate(version, maybe)
            assert self._fits(call, leader, maybe), "an addition was used too early"
            self.model.apply(call, leader.release)
        elif isinstance(outcome, VersionNotInForce):
            self.note("refused call", outcome)
            fits = (self._fits(call, each, surely & each.features) for each in leaders)
            assert not all(fits), f"refused without a reason: {outcome}"
        else:
            needs = {*mentions(call.values), *call.edited_command}
            is_lacking = any(not needs <= each.features for each in leaders)
            assert is_lacking, f"a call has failed: {outcome!r}"
            assert isinstance(outcome, Rejected), f"a call has failed: {outcome!r}"

    def require_state(self, text: str, release: Release, maybe: Set[str]) -> None:
        """Compare the result of the query ``everything`` with the model."""
        state = json.loads(text)
        self._migrate(state["migrated"], maybe)
        self.counts["fired timer"] += self.model.fire_timers(state)
        differences = self.model.differences(state, release)
        assert not differences, f"a value has changed for release {release.number}: {differences}"
        self.counts["read"] += 1

    def _fits(self, call: Call, leader: Application, features: Set[str]) -> bool:
        writes = self.model.writes(call, leader.release)
        return call.edited_command <= features and self.model.fits(writes, features)

    def _migrate(self, version: int, maybe: Set[str]) -> None:
        assert f"version {version}" in maybe, "a version was used too early"
        self.counts["migration"] += version > self.model.version
        self.model.migrate(version)


def _check(new: Application, deployed: Application) -> list[SchemaChange]:
    dumped = format_file(describe_machine(kind_of(deployed.shop())))
    return compare_with_file(kind_of(new.shop()), msgspec.json.decode(dumped, type=SchemaFile))
