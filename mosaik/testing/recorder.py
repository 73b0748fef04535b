"""Records what clients ask of a group, and what they are told."""

from __future__ import annotations

from collections.abc import Callable, Generator, Hashable
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass
from typing import Any, Final

from mosaik.errors import MosaikError, Offline
from mosaik.groups import Group
from mosaik.testing.linearizability import History
from mosaik.testing.processes.node import ClusterNode
from mosaik.testing.processes.process import NotRunning, RequestFailed

__all__ = ["AcknowledgedCommand", "Recorder"]

_Target = ClusterNode | Group[Any, Any, Any]


@dataclass(frozen=True)
class AcknowledgedCommand:
    """A command of which somebody was told that it was applied.

    Attributes:
        index: where in the log, as they were told.
    """

    index: int
    command: Any


class Recorder:
    """Stands between a test's clients and the nodes or groups that they ask.

    .. code-block:: python

        recorder = Recorder()
        await recorder.execute(node, Map.Insert("colour", "red"))
        assert await recorder.query(other, Map.Get("colour")) == "red"
        assert_linearizable(recorder.history.operations(), MapModel())

    What was certainly not done is not in the history. What nobody knows the end of stays open in it. Commands
    and answers are copied: whoever asked may go on to change them.

    Args:
        key_of: what an operation is done to; operations on different keys must know nothing of each other.
            Their attribute ``key``, when not given; the whole machine when none of them has one.

    Attributes:
        history: for `assert_linearizable`.
        acknowledged: in the order in which the answers came, for `assert_nothing_lost`.
        changes: when leaders changed, for `assert_not_vacuous`.
    """

    def __init__(self, key_of: Callable[[Any], Hashable] | None = None) -> None:
        self.history: Final = History()
        self.acknowledged: Final[list[AcknowledgedCommand]] = []
        self.leader_changes: Final[list[tuple[float, float]]] = []
        self._key_of: Final = key_of or self._default_key
        self._keyed: bool | None = None

    @contextmanager
    def leader_change(self) -> Generator[None]:
        """Notes in `changes` that a leader goes and another one comes within the block."""
        start = self.history.mark()
        yield
        self.leader_changes.append((start, self.history.mark()))

    async def execute(self, target: _Target, command: Any, *, client: Hashable = None) -> Any:
        """Executes a command through a node or a group, and answers the machine's result.

        Raises:
            MosaikError: whatever the node or group answered, after it was recorded.
            ValueError: the command has an attribute ``key`` and others had none, or the other way round.
        """
        command = deepcopy(command)
        operation_id = self.history.begin(self._key_of(command), command, client=client)
        try:
            if isinstance(target, ClusterNode):
                index, result = await target.execute(command)
            else:
                applied = await target.execute(command)
                index, result = int(applied), applied.result
        except BaseException as error:  # a cancelled call, too, may have been done
            (self.history.discard if _was_rejected(error) else self.history.mark_unknown)(
                operation_id
            )
            raise
        self.history.end(operation_id, deepcopy(result), entry=index)
        self.acknowledged.append(AcknowledgedCommand(index, command))
        return result

    async def query(self, target: _Target, query: Any, *, client: Hashable = None) -> Any:
        """Asks by a strong read, and answers what the machine does.

        Raises:
            MosaikError: whatever the node or group answered. A read that failed changed nothing, and is not
                in the history.
            ValueError: as `execute` does.
        """
        query = deepcopy(query)
        operation_id = self.history.begin(self._key_of(query), query, client=client)
        try:
            result = await target.query(query)
        except BaseException:  # a question without an answer says nothing, whatever ended it
            self.history.discard(operation_id)
            raise
        self.history.end(operation_id, deepcopy(result))
        return result

    def _default_key(self, operation: Any) -> Hashable:
        keyed = hasattr(operation, "key")
        if self._keyed not in {None, keyed}:
            raise ValueError(
                f"{operation} has {'a' if keyed else 'no'} key, unlike what was asked before, and may have to do "
                "with it all the same; make the recorder with key_of=, which answers what each is done to"
            )
        self._keyed = keyed
        return operation.key if keyed else None


def _was_rejected(error: BaseException) -> bool:
    if isinstance(error, RequestFailed):
        return error.kind == Offline.__name__
    return isinstance(error, MosaikError) and isinstance(error, Offline | NotRunning)
