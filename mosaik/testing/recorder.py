"""Record client operations and their results, for linearizability and durability checks."""

from collections.abc import Callable, Hashable
from copy import deepcopy
from dataclasses import dataclass
from typing import Any, Final

from mosaik.client import Client
from mosaik.errors import CommandFailed, MosaikError, Offline, Rejected
from mosaik.groups import Group
from mosaik.testing.linearizability import History
from mosaik.testing.linearizability.history import Scope
from mosaik.testing.processes.node import ClusterNode
from mosaik.testing.processes.process import NotRunning, RequestFailed
from mosaik.testing.report.timeline import begin_call

type _Target = ClusterNode | Group[Any, Any, Any] | Client[Any, Any, Any]


@dataclass(frozen=True)
class AcknowledgedCommand:
    """A command that a client was told had been applied.

    Attributes:
        index: The log index reported to the client.
        command: A copy of the command as it was submitted.
    """

    index: int
    command: Any


class Recorder:
    """A proxy for client calls that records each operation and its outcome.

    ```python
    recorder = Recorder()
    await recorder.execute(node, Map.Insert("colour", "red"))
    assert await recorder.query(other, Map.Get("colour")) == "red"
    assert_linearizable(recorder.history.operations(), MapModel())
    ```

    A command that was certainly rejected is left out of the history. A command with an unknown
    outcome stays open, so the checker allows for both possibilities. Commands and results are
    deep-copied, so the caller may modify them afterwards.

    Args:
        key_of: Returns the key that an operation acts on. Operations on different keys must be
            independent, because each key is checked separately. The default is the operation's
            `key` attribute. If no operation has one, the state machine is checked as a whole.
            If only some have one, a check of linearizability raises `ValueError`.

    Attributes:
        history: The recorded operations, for `assert_linearizable`.
        acknowledged: The acknowledged commands in the order of their replies, for
            `assert_nothing_lost`.
    """

    def __init__(self, key_of: Callable[[Any], Hashable] | None = None) -> None:
        self.history: Final = History()
        self.acknowledged: Final[list[AcknowledgedCommand]] = []
        self._key_of: Final = key_of or _default_key

    async def execute(self, target: _Target, command: Any, *, client: Hashable = None) -> Any:
        """Execute a command and record its outcome.

        If the machine rejects the command, the rejection is raised, and the command is not added to
        `acknowledged`.

        Args:
            target: The node process, in-process group or `Client` to submit the command to.
            command: The state machine command.
            client: A label for the caller, shown when a check fails.

        Returns:
            The state machine's result.

        Raises:
            MosaikError: The target's error, re-raised after it has been recorded.
        """
        command = deepcopy(command)
        operation_id = self.history.begin(self._key_of(command), command, client=client)
        call = begin_call(operation_id, command, client, is_command=True)
        try:
            applied = await target.execute(command)
        except BaseException as error:  # A cancelled command may also have been applied.
            (self.history.discard if _was_rejected(error) else self.history.mark_unknown)(
                operation_id
            )
            is_certain = _was_rejected(error) or isinstance(error, Rejected)
            call.fail("rejected" if is_certain else "unknown", error)
            raise
        index, result = int(applied), applied.result
        call.acknowledge(deepcopy(result), index)
        self.history.end(operation_id, call.result, entry=index)
        self.acknowledged.append(AcknowledgedCommand(index, command))
        return result

    async def query(self, target: _Target, query: Any, *, client: Hashable = None) -> Any:
        """Run a linearizable query and record its result.

        Args:
            target: The node process, in-process group or `Client` to query.
            query: The state machine query.
            client: A label for the caller, shown when a check fails.

        Returns:
            The state machine's result.

        Raises:
            MosaikError: The target's error. A failed query has no effect, so it is not recorded.
        """
        query = deepcopy(query)
        operation_id = self.history.begin(self._key_of(query), query, client=client)
        call = begin_call(operation_id, query, client, is_command=False)
        try:
            result = await target.query(query)
        except BaseException as error:  # A query without a result constrains nothing.
            call.fail("rejected" if isinstance(error, Rejected) else "failed", error)
            self.history.discard(operation_id)
            raise
        call.acknowledge(deepcopy(result))
        self.history.end(operation_id, call.result)
        return result


def _default_key(operation: Any) -> Hashable:
    return getattr(operation, "key", Scope.WHOLE_MACHINE)


def _was_rejected(error: BaseException) -> bool:
    if isinstance(error, RequestFailed):
        return error.kind == Offline.__name__
    return isinstance(error, MosaikError) and isinstance(
        error, Offline | NotRunning | CommandFailed
    )
