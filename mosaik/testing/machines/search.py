"""Generate, run and shrink sequences of commands, queries and delays.

Theory of operation
-------------------
Each step is drawn after the previous one has run, so that it can reuse a result. `MachineHarness` checks each
step.

Hypothesis simplifies the values of a failing sequence. It often cannot delete a step, because later steps
refer to earlier values by position. So it gets a limited number of runs, and `_shorten` does the rest.

The last failure is kept here, and Hypothesis' own report is dropped. A machine that is not deterministic may
pass a sequence that has failed before, and Hypothesis would then report only that the test is flaky.

`comparison` needs this process's globals as they were before any command. So it comes first, and gets its
sequences from a search in a forked process. Its finding is reported only if the search proper has none.

A `StateMachine` has no such comparison, because it must be deterministic. Instead, each of its sequences ends
with the check of `assert_snapshot_equivalent`, and is repeated under other hash seeds. Their failures are
shrunk like those of a step.
"""

import warnings
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from typing import Any, Final
from unittest.mock import patch

from hypothesis import HealthCheck, Phase, Verbosity, given, seed, settings
from hypothesis import strategies as st
from hypothesis.errors import Flaky, HypothesisException

from mosaik._system.cpu_timer import cpu_timer
from mosaik._system.forks import call_in_fork
from mosaik.encoding.annotations import class_in
from mosaik.errors import Rejected
from mosaik.machines.machine.base import Machine
from mosaik.state_machine.protocol.field_constraints import constraint_check
from mosaik.state_machine.protocol.state_machine import StateMachine
from mosaik.testing.checks.snapshots import Script, check_snapshots
from mosaik.testing.harness import MachineHarness
from mosaik.testing.machines.comparison import FORK_SECONDS, Comparison, Difference
from mosaik.testing.machines.hash_seeds import HashSeeds, portable, require_parent
from mosaik.testing.machines.steps import Action, Step, StepTypes
from mosaik.testing.machines.values import Source, Values

type Factory = Callable[[], StateMachine[Any, Any, Any]]

_MAX_STEPS: Final = 30
#: The draws for one request whose arguments violate their constraints.
_ATTEMPTS: Final = 5
#: In seconds. A delay ends early at the next timer, so that a periodic one does not fire a million times.
_DELAYS: Final = (1.0, 0.001, 60.0, 3600.0, 86_400.0, 400 * 86_400.0)
#: The CPU seconds for one step.
_STEP_SECONDS: Final = 2.0
#: The runs that Hypothesis gets for shrinking. A limit in time would make the report vary.
_SHRINK_RUNS: Final = 250
#: The sequences for `Comparison`. Each costs four forks.
_COMPARED: Final = 20
#: The points in each sequence of a `StateMachine` at which `check_snapshots` takes a snapshot.
_SNAPSHOTS: Final = 4


class _OutOfRuns(BaseException):
    """Stops Hypothesis from shrinking a failing sequence any further.

    It is a `BaseException`, because Hypothesis would treat an `Exception` as another failure.
    """


class _Failed(Exception):
    """Tells Hypothesis that a sequence has failed."""


@contextmanager
def _without_constants() -> Generator[None]:
    """Keep Hypothesis from using the literals in loaded modules as test values, by patching it.

    Hypothesis has no setting for that. With those values, the generated sequences would depend on which other
    tests were collected.
    """
    method = "hypothesis.internal.conjecture.providers.HypothesisProvider._maybe_draw_constant"
    with ExitStack() as stack:
        with suppress(AttributeError, ImportError):  # in another version of Hypothesis
            stack.enter_context(patch(method, _no_constant))
        yield


def _no_constant(*_: object, **__: object) -> None:
    pass


@contextmanager
def _time_limit() -> Generator[None]:
    """Raise `TimeoutError` if the block uses two seconds of CPU time, as an endless loop would.

    Counting CPU time leaves `SIGALRM` free for the test runner.
    """

    def interrupt(*_: object) -> None:
        raise TimeoutError(f"a step ran for {_STEP_SECONDS:g} s, which would stall the leader")

    with cpu_timer(_STEP_SECONDS, interrupt):
        yield


class _Run(MachineHarness[Any]):
    """A harness that runs one generated sequence, and records its steps and the values that it has seen."""

    def __init__(self, factory: Factory) -> None:
        super().__init__(factory)
        self.steps: Final[list[Step]] = []
        #: The log time of each command.
        self.times_ms: Final[list[int]] = []
        #: The queries that the machine has answered or refused.
        self.queries: Final[list[Any]] = []
        self.values: Final = Values()

    def take(self, step: Step) -> None:
        self.steps.append(step)
        if step.action == "advance":
            self.advance(step.value)
            return
        self.values.remember(step.value)
        if step.action == "execute":
            self.times_ms.append(self.time_ms)
            with suppress(Rejected):
                self.values.remember(self.execute(step.value))
            return
        try:
            with suppress(Rejected, LookupError):
                self.values.remember(self.query(step.value))
        except NotImplementedError:
            if step.value is not None:  # A `StateMachine` without queries has None as their type.
                raise
        else:
            self.queries.append(step.value)

    def until_timer(self, seconds: float) -> float:
        if self._runner is None or (timer := self._runner.next_timer()) is None:
            return seconds
        return min(seconds, (timer.due_ms - self.time_ms) / 1000)


class Search:
    """The implementation of `check_machine`: it searches for a failing sequence of steps on one machine."""

    def __init__(self, factory: Factory, invariant: Callable[[Any], object] | None) -> None:
        self._factory, self._invariant = factory, invariant
        machine = factory()
        self._name = type(machine).__name__
        self._types = StepTypes(machine)
        self._is_machine = isinstance(machine, Machine)
        self._hash_seeds = HashSeeds()
        self._portable_factory = factory if self._is_machine else portable(factory)
        self._refusals: dict[Any, Exception | None] = {}
        self._passed: list[_Run] = []
        self._failure: tuple[_Run, Exception] | None = None

    def check(self, examples: int | Sequence[Any]) -> None:
        """Raise `AssertionError` for the shortest failing sequence."""
        require_parent()
        try:
            difference, unfinished = self._compare(examples) if self._is_machine else None, ""
        except ChildProcessError as error:
            difference, unfinished = None, str(error)
        with closing(self._hash_seeds):
            if isinstance(examples, int):
                self._search(examples, _SHRINK_RUNS)
            else:
                self._fails(map(self._types.read, examples))
            self._shorten()
        if self._failure is not None:
            run, failure = self._failure
            problem = f"fails with {type(failure).__name__}: {failure}"
            raise AssertionError(self._report(run.steps, problem)) from failure
        if difference is not None:
            steps = [*map(self._types.read, difference.steps)]
            raise AssertionError(self._report(steps, difference.problem))
        if self._hash_seeds.obstacle:
            _warn(f"could not try other hash seeds: {self._hash_seeds.obstacle}")
        if unfinished:
            _warn(f"could not try a change of leader: {unfinished}")
        for of, refusal in self._refusals.items():
            if refusal is not None:
                remedy = "Pass a sequence of steps as examples= to check it"
                name = getattr(class_in(of), "__name__", of)
                _warn(f"generated no valid {name} ({refusal!s:.300}). {remedy}")

    def _compare(self, examples: int | Sequence[Any]) -> Difference | None:
        comparison = Comparison(self._factory, _time_limit)
        if not isinstance(examples, int):
            return comparison.find(
                [self._types.read(it).value for it in examples], range(1, len(examples))
            )
        generated = min(examples, 2 * _COMPARED)
        codecs = {class_in(of).__name__: codec for (_, of), codec in self._types.codecs.items()}

        def generate() -> list[list[Any]]:
            self._search(generated, shrink_runs=0)
            # Encoded, because not every argument can be pickled.
            return [[*map(encode, run.steps)] for run in self._passed if self._failure is None]

        def encode(step: Step) -> Any:
            name, value = step.value.__class__.__name__, step.value
            return value if step.action == "advance" else (name, codecs[name].encode(value))

        def decode(step: Any) -> Any:
            return step if isinstance(step, int | float) else codecs[step[0]].decode(step[1])

        for encoded in sorted(call_in_fork(generate, FORK_SECONDS), key=len)[-_COMPARED:]:
            steps = [*map(decode, encoded)]
            if difference := comparison.find(steps, [len(steps) // 2]):
                return difference
        return None

    def _fails(self, steps: Iterable[Step]) -> bool:
        try:
            self._run(_Run(self._factory), steps)
        except _Failed:
            return True
        return False

    def _shorten(self) -> None:
        """Delete steps from the failing sequence, if there is one, for as long as it still fails."""
        while self._failure is not None:
            steps = self._failure[0].steps
            spans = [(at, at + size) for size in (8, 2, 1) for at in range(0, len(steps), size)]
            if not any(self._fails(steps[:start] + steps[stop:]) for start, stop in spans):
                return

    def _search(self, examples: int, shrink_runs: int) -> None:
        runs_left = shrink_runs

        @seed(0)
        @settings(
            settings.get_profile("default"),
            max_examples=examples,
            database=None,
            deadline=None,
            phases=(Phase.generate, Phase.shrink),
            report_multiple_bugs=False,
            suppress_health_check=[
                HealthCheck.too_slow,
                HealthCheck.data_too_large,
                HealthCheck.large_base_example,
                HealthCheck.filter_too_much,
            ],
            verbosity=Verbosity.quiet,
        )
        @given(st.data())
        def sequence(data: st.DataObject) -> None:
            nonlocal runs_left
            if self._failure is not None:
                runs_left -= 1
                if runs_left < 0 or isinstance(self._failure[1], TimeoutError):
                    raise _OutOfRuns
            run = _Run(self._factory)
            self._run(run, self._generate(data, run))

        try:
            with suppress(_Failed, _OutOfRuns), _without_constants():
                sequence()
        except Flaky:
            # A machine may use random values. But an error before any sequence must not count as a pass.
            if not self._passed and self._failure is None:
                raise

    def _generate(self, data: st.DataObject, run: _Run) -> Iterator[Step]:
        codecs = self._types.codecs
        commands = [kind for kind in codecs if kind[0] == "execute"]
        kinds: list[tuple[Action, Any]] = [*codecs, *commands, ("advance", float)]

        # One strategy draws all of a step, so that Hypothesis can delete the step as a unit.
        @st.composite
        def steps(draw: st.DrawFn) -> list[Step] | None:
            if not draw(st.integers(0, _MAX_STEPS)):
                return None
            action, of = draw(st.sampled_from(kinds))
            if action == "advance":
                return [Step(action, run.until_timer(draw(st.sampled_from(_DELAYS))))]
            for _ in range(_ATTEMPTS):
                try:
                    request = run.values.draw(draw, of)
                    codecs[action, of].encode_checked(request)
                    if (check := constraint_check(of)) is not None:
                        check(request)
                except HypothesisException:
                    raise
                except Exception as error:  # noqa: BLE001 - a caller could not send it either
                    self._refusals.setdefault(of, error)
                else:
                    self._refusals[of] = None
                    return [Step(action, request)]
            return []

        for _ in range(_MAX_STEPS):
            if (drawn := data.draw(steps())) is None:
                return
            yield from drawn

    def _run(self, run: _Run, steps: Iterable[Step]) -> None:
        with self._checking(run):
            self._require_invariant(run)
        for step in steps:
            with self._checking(run), _time_limit():
                run.take(step)
                self._require_invariant(run)
        if not self._is_machine and run.times_ms:
            with self._checking(run):
                self._replay(run)
        if self._failure is None:
            self._passed.append(run)

    def _replay(self, run: _Run) -> None:
        """Repeat a `StateMachine`'s commands under other hash seeds, and with snapshots in between.

        This runs after each single step of the sequence has passed.
        """
        commands = [step.value for step in run.steps if step.action == "execute"]
        script = partial(Script, commands=commands, version=run.version, times_ms=run.times_ms)
        self._hash_seeds.require_agreement(script(self._portable_factory))
        if run.machine.supports_snapshots:
            check_snapshots(script(self._factory, queries=run.queries), _SNAPSHOTS)

    def _require_invariant(self, run: _Run) -> None:
        result = None if self._invariant is None else self._invariant(run.machine)
        if result is not None and not result:
            raise AssertionError("the invariant does not hold")

    @contextmanager
    def _checking(self, run: _Run) -> Generator[None]:
        try:
            yield
        except Exception as error:  # Application code may raise anything.
            if self._failure is None or len(run.steps) <= len(self._failure[0].steps):
                self._failure = run, error
            raise _Failed from error

    def _report(self, sequence: Sequence[Step], problem: str) -> str:
        source = Source()
        steps = ""
        for step in sequence:
            code = source.of(step.value)
            if self._types.needs_action(step):
                code = f"({step.action!r}, {code})"
            steps += f"    {code},{'  # seconds pass' * (step.action == 'advance')}\n"
        arguments = source.name(self._factory, "factory")
        if self._invariant is not None:
            arguments += f", invariant={source.name(self._invariant, 'invariant')}"
        imports = "\n".join(sorted({"from mosaik.testing import check_machine", *source.imports}))
        return (
            f"{self._name} {problem}\n"
            f"To reproduce it:\n\n{imports}\n\nsteps = [\n{steps}]\n"
            f"check_machine({arguments}, examples=steps)"
        )


def _warn(message: str) -> None:
    warnings.warn(f"check_machine {message}", stacklevel=2)
