"""A model of the simulated `Machine`'s tasks, which is a part of `ReferenceOffice`.

Some sales enqueue a delivery, known by the sale's token. Each run of that task draws a *receipt*, and
returns a command that adds it to the state. The model does not say which run must count, only that one does.
If that command fails, no other receipt may take its place. A task that runs out of attempts confirms
`NO_RECEIPT` through its ``on_failure``, and if that fails, the same holds.
"""

from typing import Final

from mosaik.primitives.position import Cursor
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.violation import Property

NO_RECEIPT: Final = 0


def is_delivered(sale: int) -> bool:
    """Return True if the sale with this token enqueues a task."""
    return sale % 7 == 0


def is_faulty(receipt: int, cursor: Cursor) -> bool:
    """Return True if the command with this receipt raises in an entry, which fails its task."""
    one_in = 2 if receipt == NO_RECEIPT else 8  # Few tasks run out of attempts.
    return hash((receipt, cursor.index)) % one_in == 0


class ReferenceTasks:
    """The tasks of one cluster.

    Attributes:
        pending: The committed sales whose returned command has not been applied.
        confirmations: The sale and the receipt of each run of a returned command, committed or not.
    """

    def __init__(self, ledger: Ledger) -> None:
        self.pending: Final = set[int]()
        self.confirmations: Final[dict[Cursor, tuple[int, int]]] = {}
        self._ledger: Final = ledger
        #: By committed sale: the task's id in each attempt.
        self._runs: Final[dict[int, dict[int, str]]] = {}
        #: By sale: the receipt of a command that has failed.
        self._kept: Final[dict[int, int]] = {}

    def on_sold(self, sale: int) -> None:
        """Follow a sale that has succeeded and is committed."""
        if is_delivered(sale):
            self.pending.add(sale)
            self._runs[sale] = {}

    def on_run(self, sale: int, task_id: str, attempt: int) -> None:
        """Check the start of a task's function."""
        ledger, detail = self._ledger, f"attempt {attempt} of {task_id} delivers {sale}"
        ledger.require(sale in self._runs, Property.TASK_RUN, f"{detail}, which was never sold")
        earlier = self._runs[sale]
        is_new = attempt not in earlier and {*earlier.values()} <= {task_id}
        ledger.require(is_new, Property.TASK_RUN, f"{detail}, after {earlier}")
        ledger.counts["task runs repeated"] += bool(earlier)
        earlier[attempt] = task_id

    def follow(self, cursor: Cursor, name: str) -> int:
        """Follow a committed internal command. Return the receipt that it adds to the state, or 0."""
        ledger = self._ledger
        ledger.counts["adoptions of tasks"] += name == "@adopt_tasks"
        if cursor not in self.confirmations:
            return 0
        sale, receipt = self.confirmations[cursor]
        detail = f"the delivery of {sale} is confirmed again at {cursor}"
        ledger.require(sale in self.pending, Property.TASK_RESULT, detail)
        kept = self._kept.get(sale, receipt)
        detail = f"the delivery of {sale} had returned {kept}, but {cursor} confirms {receipt}"
        ledger.require(receipt == kept, Property.TASK_RESULT, detail)
        if is_faulty(receipt, cursor):
            self._kept[sale] = receipt
            ledger.counts["returned commands failed"] += 1
            return 0
        ledger.counts["tasks finished"] += 1
        self.pending.remove(sale)
        return receipt
