"""MODEL rules: under any sequence of operations, a log behaves like an in-memory list.

A worker process commits the steps of a random workload, and the logs are compared with the expected
state after each. A mismatch is reported with the steps that led to it.
"""

import random
from typing import Final

from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.registry import Guarantee, rule
from mosaik.testing.storage.workload import Workload

#: The number of sequences, and the number of steps in each.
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
    """Check `examples` random sequences of `steps` commits, generated from the context's seed."""
    for example in range(examples):
        history: list[str] = []
        try:
            _check_sequence(
                context, f"random {context.seed} {example}", steps, with_restarts, history
            )
        except RuleViolation as error:
            error.add_note("\n".join(history))
            raise


def _check_sequence(
    context: RuleContext, seed: str, steps: int, with_restarts: bool, history: list[str]
) -> None:
    """Run one sequence on a new store, and describe each operation in `history`."""
    rng, workload = random.Random(seed), Workload(seed)
    directory = context.make_fast_directory("model")
    worker = context.start_worker()
    for step in range(1, steps + 1):
        history.append(workload.describe(step))
        worker.open(directory)
        worker.run(seed, step, 1)
        if with_restarts and rng.random() < 0.25:
            if rng.random() < 0.5:
                history.append("close and reopen")
                worker.call("close")
            else:
                history.append("kill and reopen")
                worker.close()
                worker = context.start_worker()
        observed = worker.read(seed, step, directory)
        if (observed.outcome, observed.step) != ("state", step):
            raise RuleViolation(f"expected step {step}, observed {observed}")
    worker.close()
