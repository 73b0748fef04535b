"""`Readiness`: checks the stored state and waits for background jobs before a schema change.

Commands keep running meanwhile.
"""

import asyncio
import time
from collections.abc import Iterator

from mosaik.machines.machine.evaluation.row_check import RowCheck
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.sweeps.planning import awaited_sweep
from mosaik.machines.machine.sweeps.slices import PERIOD_MS, SLICE_SECONDS
from mosaik.machines.machine.sweeps.store import Sweep, SweepKind, sweeps_in
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.protocol.reports.sweeps import SweepReport, describe_stop, describe_sweep
from mosaik.replica.apply.applier import Applier
from mosaik.replica.apply.kind import Obstacle
from mosaik.replica.port import CorePort


class Readiness:
    """Tells when the leader may switch the group to a new schema, and checks the stored state against it.

    The check runs on the event loop in short time slices, so that commands continue meanwhile.
    """

    def __init__(self, port: CorePort, runner: Runner, applier: Applier) -> None:
        self._port = port
        self._runner = runner
        self._isolated = applier.isolation.run
        self._loop = asyncio.get_running_loop()
        self._check: RowCheck | None = None
        self._next_slice: asyncio.TimerHandle | None = None

    @property
    def finished_check(self) -> RowCheck | None:
        """The completed check of the stored state against the new schema, or None if none has completed."""
        return None if self._next_slice else self._check

    def prepare_for(self, spec: MachineSpec) -> Obstacle | None:
        """Start or continue the work that must be done before the group switches to the schema in `spec`.

        Return what the switch is still waiting for, such as a backfill, or None if the leader may propose it.
        """
        runner = self._runner
        if sweep := awaited_sweep(runner.definition, runner.rows, runner.spec, spec):
            self.cancel()
            report = self._report(sweep)
            if sweep.fault:
                return Obstacle(describe_stop(report), needs_operator=True)
            return Obstacle(f"{describe_sweep(report)} has to end first")
        if self._check is None or self._check.specs != (runner.spec, spec):
            self.cancel()
            self._check = runner.row_check(runner.rows, spec)
            if self._check is not None:
                steps = self._check.start(runner.rows)
                if self._check.total:
                    self._schedule(steps)
        return Obstacle("the leader is checking the rows") if self._next_slice else None

    def cancel(self) -> None:
        """Stop checking the stored state against the new schema, and free the check's copy of the state."""
        if self._next_slice is not None:
            self._next_slice.cancel()
        self._check = self._next_slice = None

    def _schedule(self, steps: Iterator[None]) -> None:
        pause = PERIOD_MS / 1000 - SLICE_SECONDS
        self._next_slice = self._loop.call_later(
            pause, self._port.guarded, lambda: self._run_slice(steps)
        )

    def _run_slice(self, steps: Iterator[None]) -> None:
        deadline = time.perf_counter() + SLICE_SECONDS
        if self._isolated(any, (time.perf_counter() > deadline for _ in steps)):
            self._schedule(steps)
        else:
            self._next_slice = None
            self._port.wake()

    def reports(self) -> list[SweepReport]:
        """Return the progress of the background jobs, such as index builds and backfills, for the status.

        A running check of the state against a new schema is included.
        """
        reports = [self._report(sweep) for _, sweep in sweeps_in(self._runner.rows)]
        if (check := self._check) is not None and self._next_slice is not None:
            reports.append(SweepReport(kind="check", name="", done=check.done, total=check.total))
        return sorted(reports, key=lambda it: (it.kind == SweepKind.BACKFILL, not it.fault))

    def _report(self, sweep: Sweep) -> SweepReport:
        name, attribute = sweep.name, self._runner.definition.state.attributes.get(sweep.name)
        if attribute is not None and sweep.kind is not SweepKind.BACKFILL:
            name = attribute.label
        return SweepReport(
            kind=sweep.kind.value, name=name, done=sweep.done, total=sweep.total, fault=sweep.fault
        )
