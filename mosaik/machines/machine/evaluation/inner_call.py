"""`InnerCall`: undoes a command that another command or a migration has called directly, if it raises."""

from collections.abc import Iterable
from typing import Any, Final

from mosaik.errors import CodecError, Rejected
from mosaik.machines.machine.evaluation.transaction import Transaction
from mosaik.machines.machine.views.savepoint import Savepoint
from mosaik.machines.machine.views.view import ContainerView
from mosaik.state_machine.protocol.calls import text_of
from mosaik.state_machine.values.copying import detach


class InnerCall:
    """A context manager that undoes the changes of the command named `where`, if it raises.

    If the changes cannot be undone exactly, the exception still propagates. The transaction is then marked as
    failed, so the outer command cannot succeed by catching the exception.
    """

    def __init__(self, transaction: Transaction, where: str, arguments: Iterable[Any]) -> None:
        self._transaction: Final = transaction
        self._where: Final = where
        self._enclosing: Final = transaction.access.savepoint
        self._event_count: Final = len(transaction.events)
        self._task_count: Final = len(transaction.tasks)
        self._unused_calls: Final = {*transaction.unused_calls}
        self._savepoint: Final = Savepoint(transaction.access.check, ContainerView)
        for each in arguments:
            self._savepoint.watch(each)

    def __enter__(self) -> None:
        self._transaction.access.savepoint = self._savepoint

    def __exit__(self, _cls: object, error: BaseException | None, _traceback: object) -> None:
        if error is None:
            try:
                self._transaction.update_indexes(is_final=False)
            except Exception as refusal:
                self._end(refusal)
                raise
        self._end(error)

    def _end(self, error: BaseException | None) -> None:
        access = self._transaction.access
        access.savepoint = self._enclosing
        if error is None:
            if self._enclosing is not None:
                self._enclosing.steps.extend(self._savepoint.steps)
            return
        try:
            self._undo(error)
        except Exception as problem:  # noqa: BLE001 - it must not replace the command's own error
            access.failure = access.failure or CodecError(
                f"the error of {self._where} was caught, but that command cannot be undone: "
                f"{text_of(problem)}"
            )
            access.failure.__cause__ = access.failure.__cause__ or error

    def _undo(self, error: BaseException) -> None:
        keep_values(error)
        del self._transaction.events[self._event_count :]
        del self._transaction.tasks[self._task_count :]
        for each in self._transaction.unused_calls.keys() - self._unused_calls:
            del self._transaction.unused_calls[each]  # The error may have come before its use.
        self._savepoint.undo()


def keep_values(error: BaseException) -> None:
    """Copy a rejection's values before an undo changes them. A client would see the same values."""
    if isinstance(error, Rejected):
        copy = detach(error)
        object.__setattr__(error, "args", copy.args)  # It may be a frozen dataclass.
        vars(error).update(vars(copy))
