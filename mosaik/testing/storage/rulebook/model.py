"""MODEL: whatever is written in whatever order, the log is what a plain list would be.

Theory of operation
-------------------
Hypothesis draws a sequence of batches, closings, openings and kills, the store does them in a process of
its own, and after each the logs are held against `LogView`s, in which a log is a tuple. When they differ,
Hypothesis looks for the shortest sequence that still shows it, and that is what the rule reports.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ClassVar, Final

from mosaik.primitives.hard_state import LogId
from mosaik.testing.storage.builders import make_entries
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotVerifiable, RuleViolation
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.workload import LOG_NAMES, BatchSpec, LogView, encode_spec, fingerprint

if TYPE_CHECKING:
    from hypothesis.stateful import RuleBasedStateMachine

__all__ = ["EXAMPLES", "STEPS", "check_sequences"]

#: Sequences that are tried, and the steps of each.
EXAMPLES: Final = 15
STEPS: Final = 15


@rule("MODEL-01", "Any sequence of batches leaves what it would leave of a plain list.")
def like_a_list(context: RuleContext) -> None:
    check_sequences(context, with_restarts=False)


@rule(
    "MODEL-02",
    "So does any sequence in which the store is closed, opened and killed in between.",
    Guarantee.KILL_SAFE,
)
def like_a_list_that_survives(context: RuleContext) -> None:
    check_sequences(context, with_restarts=True)


def check_sequences(
    context: RuleContext, *, with_restarts: bool, examples: int = EXAMPLES, steps: int = STEPS
) -> None:
    """Tries sequences of so many steps at most, which the ground's seed draws.

    Args:
        survives: the store is closed, opened and killed in between.

    Raises:
        Broken: after one the store differs from the lists; its steps are noted.
        NotAttested: Hypothesis is not installed.
    """
    try:
        from hypothesis import HealthCheck, Phase, seed, settings
        from hypothesis.stateful import run_state_machine_as_test
    except ImportError as error:
        raise NotVerifiable("hypothesis is not installed; it is in mosaik-raft[testing]") from error
    machine = _machine(context, with_restarts)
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


class _Store:
    """A store in a process of its own, and what it should hold.

    Args:
        ground: where it is.
    """

    number: ClassVar[int] = 0

    def __init__(self, context: RuleContext) -> None:
        _Store.number += 1
        self._context = context
        self._directory = context.make_fast_directory(f"model-{_Store.number}")
        self._url = context.backend.url(self._directory)
        self.logs = [LogView() for _ in LOG_NAMES]
        self._drawn = 0
        self._begin()

    def _begin(self) -> None:
        self._worker = self._context.start_worker()
        self._worker.call("open", self._url, str(self._directory))

    def write(self, make: Callable[[LogView, str], BatchSpec], *chosen: int) -> None:
        """Commits a part for each of these logs."""
        self._drawn += 1
        parts = {at: make(self.logs[at], f"{self._drawn}.{at}:") for at in set(chosen)}
        self._worker.call("write", *((at, encode_spec(part)) for at, part in parts.items()))  # type: ignore[arg-type]  # JSON has no tuples, and `do` takes what JSON has
        for at, part in parts.items():
            self.logs[at] = part.apply_to(self.logs[at])

    def compare(self, when: str = "") -> None:
        """Holds the store against the lists."""
        wanted = "shows " + " ".join(map(fingerprint, self.logs))
        reply = self._worker.request("show")
        if reply != wanted:
            raise RuleViolation(f"{when}the logs should be {wanted[6:]}, and the store {reply}")

    def reopen(self) -> None:
        self._worker.call("close")
        self._worker.call("open", self._url, str(self._directory))
        self.compare("closed and opened again, ")

    def kill(self) -> None:
        self.end()
        self._begin()
        self.compare("killed and opened again, ")

    def end(self) -> None:
        self._worker.close()


def _machine(context: RuleContext, with_restarts: bool) -> type[RuleBasedStateMachine]:
    """The state machine; made here, since only it needs Hypothesis."""
    from hypothesis import strategies as st
    from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition
    from hypothesis.stateful import rule as step

    counts, sizes = st.integers(1, 6), st.sampled_from([0, 30, 2_000, 7_000])
    logs, part_of_log = st.integers(0, len(LOG_NAMES) - 1), st.floats(0, 1)

    def run(view: LogView, tag: str, count: int, size: int) -> tuple[Any, ...]:
        return tuple(
            make_entries(
                count, view.tail, term=max(1, view.tail.term, view.term), size=size, tag=tag
            )
        )

    def at(view: LogView, share: float) -> int:
        return view.last_pruned.index + round(share * (view.tail.index - view.last_pruned.index))

    class Machine(RuleBasedStateMachine):
        def __init__(self) -> None:
            super().__init__()
            self.store = _Store(context)

        @step(log=logs, count=counts, size=sizes)
        def append(self, log: int, count: int, size: int) -> None:
            self.store.write(lambda v, tag: BatchSpec(entries=run(v, tag, count, size)), log)

        @step(count=counts, size=sizes)
        def append_to_all(self, count: int, size: int) -> None:
            everywhere = range(len(LOG_NAMES))
            self.store.write(
                lambda v, tag: BatchSpec(entries=run(v, tag, count, size)), *everywhere
            )

        @step(log=logs, share=part_of_log)
        def truncate(self, log: int, share: float) -> None:
            self.store.write(lambda v, _: BatchSpec(truncate_from=at(v, share) + 1), log)

        @step(log=logs, share=part_of_log, count=counts)
        def overwrite(self, log: int, share: float, count: int) -> None:
            def make(view: LogView, tag: str) -> BatchSpec:
                part = BatchSpec(
                    vote=tag.encode().ljust(32, b"v"), truncate_from=at(view, share) + 1
                )
                return part._replace(entries=run(part.apply_to(view), tag, count, 100))

            self.store.write(make, log)

        @step(log=logs, share=part_of_log)
        def prune(self, log: int, share: float) -> None:
            self.store.write(lambda v, _: BatchSpec(prune_to=at(v, share)), log)

        @step(log=logs, index=st.integers(0, 1 << 40), count=counts)
        def reset(self, log: int, index: int, count: int) -> None:
            def make(view: LogView, tag: str) -> BatchSpec:
                last_pruned = LogId(view.tail.term if index else 0, index, index & 0xFFFF)
                part = BatchSpec(reset_to=last_pruned)
                return part._replace(entries=run(part.apply_to(view), tag, count, 50))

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
            self.store.end()

    return Machine
