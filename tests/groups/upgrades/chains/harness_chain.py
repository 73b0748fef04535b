"""The chains of `chain` in a `MachineHarness`. It has no faults, but gets through many more edits."""

from collections import Counter
from typing import Any

from mosaik import Rejected
from mosaik.errors import ConfigError, MosaikError
from mosaik.testing import MachineHarness
from tests.groups.upgrades.chains.application import Application
from tests.groups.upgrades.chains.calls import DELAYS, draw_call, encode
from tests.groups.upgrades.chains.model import Call
from tests.groups.upgrades.chains.project import Project, developing
from tests.groups.upgrades.chains.rules import may_stay_pending


def run_harness_chain(seed: int, releases: int) -> Counter[str]:
    """Run a chain, and count what it has exercised."""
    with developing(seed) as project:
        chain = _HarnessChain(project)
        for _ in range(releases):
            chain.release()
        chain.advance(max(DELAYS))
        return project.counts


class _HarnessChain:
    def __init__(self, project: Project) -> None:
        self._project = project
        self._old = self._new = self._running = project.in_force
        self._harness: MachineHarness[Any] = MachineHarness(self._running.shop)

    def release(self) -> None:
        project, rng = self._project, self._project.rng
        self._old = self._new = old = self._running
        self._serve()
        new = project.edit(old)
        if not self._try(new):
            return
        if rng.random() < 0.3:
            self._restart(old)
            project.note("rollback halfway")
            if rng.random() < 0.3:
                return
            new = project.correct(new, old)
            project.note("corrected release")
            if not self._try(new):
                return
        elif may_stay_pending(old.release, new.release) and rng.random() < 0.3:
            project.note("release left pending")
            self._execute(Call(project.new_tag(), "audit"))
            return
        if not self._upgrade():
            return
        if project.needs_hotfix(new):
            project.note("hotfix from an older branch")
            if self._try(project.branch(old, new)):
                self._upgrade()
        elif rng.random() < 0.7 and self._try(old) and self._upgrade():
            project.note("rollback after recording")

    def _try(self, new: Application) -> bool:
        """Restart with a release, or return False if that is rightly refused."""
        prediction = self._project.predict(new)
        if prediction.must_refuse:
            self._require_refusal(new, "refused release")
        if prediction.may_refuse:
            return False
        self._old, self._new = self._running, new
        self._restart(new)
        return True

    def advance(self, seconds: int) -> None:
        self._harness.advance(seconds)
        self._read()
        timers = self._project.model.timers.values()
        if not self._project.model.may_exceed(self._running.release):
            assert all(it.after > seconds for it in timers), "a timer does not fire"

    def _require_refusal(self, application: Application, event: str) -> None:
        self._project.note(event, f"of release {application.number}")
        if self._refusal(application) is None:
            self._running = application
            self._read()
            raise AssertionError("the release was not refused")

    def _refusal(self, application: Application) -> ConfigError | None:
        try:
            self._harness.restart(application.shop, rollout=True)
        except ConfigError as error:
            return error
        return None

    def _restart(self, application: Application) -> None:
        self.advance(4)  # Most timers outlast a few releases.
        timers = self._project.model.timers
        if held := [key for key, it in timers.items() if it.command not in application.features]:
            self._require_refusal(application, "release refused for a timer")
        for key in held:
            self._execute(Call(f"forget {key}", "forget", key))
        self._project.note("deploy", f"release {application.number}")
        refusal = self._refusal(application)
        assert refusal is None, f"the release was refused: {refusal}"
        self._running = application
        self._serve()

    def _upgrade(self) -> bool:
        """Put the running release in force, or roll it back if the data does not fit."""
        project = self._project
        project.note("upgrade()")
        try:
            self._harness.upgrade()
        except MosaikError as error:
            if not project.may_be_blocked(self._running):
                raise
            project.note("release blocked by data", error)
            self._restart(self._old)
            return False
        project.put_in_force(self._running)
        self._serve()
        return True

    def _serve(self) -> None:
        project = self._project
        self._read()
        releases = self._running.release, self._old.release, self._new.release
        for _ in range(6):
            self._execute(draw_call(project.rng, project.new_tag(), *releases, project.model))

    def _execute(self, call: Call) -> None:
        project, in_force = self._project, self._project.in_force.features
        project.note("call", call)
        try:
            outcome = self._harness.execute(encode(call, self._running, project.model))
        except (MosaikError, Rejected) as error:
            outcome = error
        project.judge(call, outcome, {self._running}, in_force, in_force)

    def _read(self) -> None:
        try:
            text = self._harness.query(self._running.shop.everything())
        except MosaikError as error:
            text = error
        self._project.require_state(text, self._running.release, self._project.in_force.features)
