"""The chains of `chain` in a `MachineHarness`. It has no faults, but gets through many more edits."""

from collections import Counter
from typing import Any

from mosaik import Rejected
from mosaik.errors import ConfigError, VersionNotInForce
from mosaik.testing import MachineHarness
from tests.groups.upgrades.chains.application import Application
from tests.groups.upgrades.chains.calls import DELAYS, draw_call, encode
from tests.groups.upgrades.chains.model import Call
from tests.groups.upgrades.chains.project import Project, developing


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
        self._old = self._new = self._running = self._in_force = project.applications[0]
        self._harness: MachineHarness[Any, Any, Any] = MachineHarness(self._running.shop)

    def release(self) -> None:
        self._old = self._new = old = self._running
        self._serve()
        rng = self._project.rng
        new, prediction = self._project.edit(old, is_in_force=old is self._in_force)
        if prediction.is_refused:
            self._require_refusal(new, "refused release")
            return
        self._new = new
        self._restart(new)
        if rng.random() < 0.2:
            self._restart(old)
            self._project.note("rollback halfway")
            if rng.random() < 0.5:
                return
            self._restart(new)
        if new.release.version == old.release.version and rng.random() < 0.25:
            self._project.note("release left pending")
            return
        self._upgrade()
        if prediction.ends_rollback:
            self._require_refusal(old, "rollback refused")
        elif rng.random() < 0.5:
            self._restart(old)
            self._upgrade()
            self._project.note("rollback after recording")

    def advance(self, seconds: int) -> None:
        self._harness.advance(seconds)
        self._read()
        timers = self._project.model.timers.values()
        assert all(it.after > seconds for it in timers), "a timer does not fire"

    def _require_refusal(self, application: Application, event: str) -> None:
        self._project.note(event, f"of release {application.number}")
        assert self._refusal(application), "the release was not refused"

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

    def _upgrade(self) -> None:
        self._project.note("upgrade()")
        self._harness.upgrade()
        self._in_force = self._running
        self._serve()

    def _serve(self) -> None:
        project = self._project
        self._read()
        releases = self._running.release, self._old.release, self._new.release
        for _ in range(6):
            self._execute(draw_call(project.rng, project.new_tag(), *releases, project.model))

    def _execute(self, call: Call) -> None:
        project, in_force = self._project, self._in_force.features
        project.note("call", call)
        try:
            outcome = self._harness.execute(encode(call, self._running, project.model))
        except (VersionNotInForce, Rejected) as error:
            outcome = error
        project.judge(call, outcome, {self._running}, in_force, in_force)

    def _read(self) -> None:
        text = self._harness.query(self._running.shop.everything())
        self._project.require_state(text, self._running.release, self._in_force.features)
