"""MODEL rules: under any sequence of operations, a log behaves like an in-memory list.

Hypothesis generates sequences of batches, reopens and kills. A worker process applies them to the
store, and after each operation the logs are compared with `LogView` models. On a mismatch,
Hypothesis shrinks the sequence, and the rule reports the shortest one that it finds.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from mosaik.primitives.hard_state import LogId
from mosaik.testing.storage.builders import make_entries
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotVerifiable, RuleViolation
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.workload import (
    LOG_NAMES,
    BatchSpec,
    LogView,
    encode_spec,
    fingerprint,
)

if TYPE_CHECKING:
    from hypothesis.stateful import RuleBasedStateMachine


#: The number of sequences, and the maximum number of steps in each.
EXAMPLES: Final = 15
STEPS: Final = 15


@rule("MODEL-01")
def matches_model(context: RuleContext) -> None:
    """After any sequence of batches, each log equals an in-memory model to which the same batches
    were applied.
    """
    check_sequences(context, with_restarts=False)


@rule("MODEL-02", Guarantee.KILL_SAFE)
def matches_model_with_restarts(context: RuleContext) -> None:
    """Each log still equals the model if the store is reopened or its process is killed between
    batches.
    """
    check_sequences(context, with_restarts=True)


def check_sequences(
    context: RuleContext, *, with_restarts: bool, examples: int = EXAMPLES, steps: int = STEPS
) -> None:
    """Check `examples` random sequences of at most `steps` operations, generated from the context's seed."""
    try:
        from hypothesis import HealthCheck, Phase, seed, settings
        from hypothesis.stateful import run_state_machine_as_test
    except ImportError as error:
        raise NotVerifiable("Hypothesis is not installed; install mosaik-raft[testing]") from error
    machine = _make_machine(context, with_restarts)
    seed(context.seed)(machine)
    chosen = settings(
        max_examples=examples,
        stateful_step_count=steps,
        database=None,
        deadline=None,
        report_multiple_bugs=False,
        phases=(Phase.generate, Phase.shrink),
        suppress_health_check=(HealthCheck.too_slow, HealthCheck.data_too_large),
    )
    run_state_machine_as_test(machine, settings=chosen)


class _ModelledStore:
    """A store in a worker process, and the model of its logs."""

    def __init__(self, context: RuleContext) -> None:
        self._context = context
        self._directory = context.make_fast_directory("model")
        self.logs = [LogView() for _ in LOG_NAMES]
        self._writes = 0
        self._worker = context.open_in_worker(self._directory)

    def write(self, make: Callable[[LogView, str], BatchSpec], *chosen: int) -> None:
        """Commit one batch to each of the chosen logs, and apply it to the model."""
        self._writes += 1
        specs = {at: make(self.logs[at], f"{self._writes}.{at}:") for at in set(chosen)}
        self._worker.call("write", *((at, encode_spec(spec)) for at, spec in specs.items()))  # type: ignore[arg-type]  # tuples are sent as JSON lists
        for at, spec in specs.items():
            self.logs[at] = spec.apply_to(self.logs[at])

    def compare(self, when: str = "") -> None:
        wanted = "shows " + " ".join(map(fingerprint, self.logs))
        reply = self._worker.request("show")
        if reply != wanted:
            raise RuleViolation(f"{when}expected the logs {wanted[6:]}, but the store {reply}")

    def reopen(self) -> None:
        self._worker.call("close")
        self._worker.open(self._directory)
        self.compare("after reopening: ")

    def kill(self) -> None:
        self.stop()
        self._worker = self._context.open_in_worker(self._directory)
        self.compare("after a kill: ")

    def stop(self) -> None:
        self._worker.close()


def _make_machine(context: RuleContext, with_restarts: bool) -> type[RuleBasedStateMachine]:
    """Return the Hypothesis state machine. It is defined here because Hypothesis is optional."""
    from hypothesis import strategies as st
    from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition
    from hypothesis.stateful import rule as step

    counts, sizes = st.integers(1, 6), st.sampled_from([0, 30, 2_000, 7_000])
    logs, fractions = st.integers(0, len(LOG_NAMES) - 1), st.floats(0, 1)

    def run(view: LogView, tag: str, count: int, size: int) -> tuple[Any, ...]:
        return tuple(
            make_entries(
                count, view.last_id, term=max(1, view.last_id.term, view.term), size=size, tag=tag
            )
        )

    def at(view: LogView, fraction: float) -> int:
        return view.last_pruned.index + round(
            fraction * (view.last_id.index - view.last_pruned.index)
        )

    class Machine(RuleBasedStateMachine):
        def __init__(self) -> None:
            super().__init__()
            self.store = _ModelledStore(context)

        @step(log=logs, count=counts, size=sizes)
        def append(self, log: int, count: int, size: int) -> None:
            self.store.write(lambda v, tag: BatchSpec(entries=run(v, tag, count, size)), log)

        @step(count=counts, size=sizes)
        def append_to_all(self, count: int, size: int) -> None:
            all_logs = range(len(LOG_NAMES))
            self.store.write(lambda v, tag: BatchSpec(entries=run(v, tag, count, size)), *all_logs)

        @step(log=logs, fraction=fractions)
        def truncate(self, log: int, fraction: float) -> None:
            self.store.write(lambda v, _: BatchSpec(truncate_from=at(v, fraction) + 1), log)

        @step(log=logs, fraction=fractions, count=counts)
        def overwrite(self, log: int, fraction: float, count: int) -> None:
            def make(view: LogView, tag: str) -> BatchSpec:
                spec = BatchSpec(
                    vote=tag.encode().ljust(32, b"v"), truncate_from=at(view, fraction) + 1
                )
                return spec._replace(entries=run(spec.apply_to(view), tag, count, 100))

            self.store.write(make, log)

        @step(log=logs, fraction=fractions)
        def prune(self, log: int, fraction: float) -> None:
            self.store.write(lambda v, _: BatchSpec(prune_to=at(v, fraction)), log)

        @step(log=logs, index=st.integers(0, 1 << 40), count=counts)
        def reset(self, log: int, index: int, count: int) -> None:
            def make(view: LogView, tag: str) -> BatchSpec:
                last_pruned = LogId(view.last_id.term if index else 0, index, index & 0xFFFF)
                spec = BatchSpec(reset_to=last_pruned)
                return spec._replace(entries=run(spec.apply_to(view), tag, count, 50))

            self.store.write(make, log)

        @step(log=logs)
        def vote(self, log: int) -> None:
            self.store.write(lambda _, tag: BatchSpec(vote=tag.encode().ljust(32, b"v")), log)

        @precondition(lambda _: with_restarts)
        @step()
        def close_and_open(self) -> None:
            self.store.reopen()

        @precondition(lambda _: with_restarts)
        @step()
        def kill_and_open(self) -> None:
            self.store.kill()

        @invariant()
        def compare(self) -> None:
            self.store.compare()

        def teardown(self) -> None:
            self.store.stop()

    return Machine
