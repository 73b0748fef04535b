"""The messages between a node and the child processes that run its tasks with ``process=True``.

They trust each other, so `pickle` frames the messages. It never carries a call or its outcome, which are
bytes of the machine's codecs: pickle would match fields by position, and check neither types nor limits.
"""

import pickle
import sys
from contextlib import suppress
from io import BytesIO
from typing import IO, Any, Final, NamedTuple, Self, cast

from mosaik._util.code_files import Release
from mosaik.errors import CodecError, Rejected
from mosaik.machines.machine.tasks.retry import Retry
from mosaik.machines.machine.tasks.run import TaskRun
from mosaik.machines.machine.tasks.upgrades import may_need_upgrade
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.position import Index
from mosaik.state_machine.protocol.calls import describe_error, text_of
from mosaik.state_machine.protocol.error_site import format_frames

#: The child's messages begin after this line. Earlier output, as from a `sitecustomize`, is ignored.
GREETING: Final = b"task process ready\n"
#: A child's `multiprocessing.current_process` has this name.
PROCESS_NAME: Final = "mosaik-task"
#: The name of the node's main module in a child. `multiprocessing` uses this name too, so libraries know it.
MAIN_ALIAS: Final = "__mp_main__"
_MAX_MESSAGE: Final = 256 << 20
_LENGTH_SIZE: Final = 4


class Prepare(NamedTuple):
    """The node's first message to a child process, which tells the child how to import the machine.

    The reply is `Raised`, or `Returned` with the machine's schema.

    Attributes:
        script: The path and the package of the main module, if that defines the machine.
        setup_calls: The pickled list of functions that the child calls before it imports the
            machine. Decoding it may import the application.
        origin: The encoded `Definition.origin`. Decoding it imports the application.
    """

    release: Release
    argv: list[str]
    setup_calls: bytes
    script: tuple[str, str | None] | None
    origin: bytes


class RunTask(NamedTuple):
    """Asks the child to run a task.

    The child sends any number of `GroupCall` and `PurgeRequest`, and then `Returned` or `Raised`.
    """

    run: TaskRun
    call: bytes
    node_name: str
    trace_context: bytes


class GroupCall(NamedTuple):
    """A call of ``run.group``, with an encoded command or query. The reply is `GroupReply`."""

    payload: bytes
    is_query: bool
    options: dict[str, Any]


class PurgeRequest(NamedTuple):
    """A call of ``run.group.purge``. The reply is the report, or a `MosaikError`."""

    backups: bool


class GroupReply(NamedTuple):
    """The node's reply to a `GroupCall`: a result or an error, encoded by `OutcomeCodec`.

    Attributes:
        applied_at: The index of a command. With an error, ``outcome`` is the text of `ResultUnavailable`.
        spec: The spec in force, or None if an earlier reply in this run has sent it.
    """

    outcome: bytes
    is_error: bool
    applied_at: Index | None
    spec: MachineSpec | None


class OtherRelease(NamedTuple):
    """The child's report that the source file at `path` differs from the version that the node runs."""

    path: str


class Returned(NamedTuple):
    """The child's reply on success. After a task, `value` is an encoded command or None."""

    value: Any


class Raised(NamedTuple):
    """The child's reply on failure: the pickled exception, with its class name, text and traceback.

    ``is_in_result`` means that the task's function did not raise, but returned an invalid value.
    ``may_need_upgrade`` is judged in the child, because a pickled exception loses its causes.
    """

    encoded: bytes
    name: str
    text: str
    frames: str
    is_rejection: bool
    is_in_result: bool
    retry_after: float | None
    may_need_upgrade: bool

    @classmethod
    def of(cls, error: BaseException, *, is_in_result: bool = False) -> Self:
        encoded = b""
        with suppress(CodecError):
            encoded = encode(error)
        name, frames = type(error).__name__, format_frames(error)
        after = error.after if isinstance(error, Retry) else None
        text, is_rejection = text_of(error), isinstance(error, Rejected)
        return cls(
            encoded, name, text, frames, is_rejection, is_in_result, after, may_need_upgrade(error)
        )

    def rebuild(self) -> BaseException:
        """Recreate the exception. One that cannot be unpickled keeps only its name and text."""
        with suppress(Exception):
            copy: BaseException = decode_without_imports(self.encoded)
            if text_of(copy) == self.text:
                return copy
        if self.retry_after is not None:
            return Retry(self.retry_after)
        base = Rejected if self.is_rejection else Exception
        stand_in = cast("type[Exception]", type(self.name, (base,), {}))
        return stand_in(self.text)


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str, /) -> Any:
        module = "__main__" if module == MAIN_ALIAS else module
        if module not in sys.modules:
            raise CodecError(f"{module}.{name} is not among the types of the machine")
        return super().find_class(module, name)


def decode_without_imports(data: bytes) -> Any:
    """Unpickle a value without importing any module that the node has not loaded yet."""
    return _Unpickler(BytesIO(data)).load()


def encode(value: object) -> bytes:
    """Pickle a value, or raise `CodecError`."""
    try:
        data = pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
    except Exception as error:
        raise CodecError(
            f"a value cannot pass between a task's process and its node: {describe_error(error)}. "
            "Use types that pickle supports"
        ) from error
    if len(data) > _MAX_MESSAGE:
        raise CodecError(
            f"at most {_MAX_MESSAGE >> 20} MiB can pass between a task's process and its node at "
            "once. Send it in parts"
        )
    return data


def write_frame(pipe: IO[bytes], data: bytes) -> None:
    """Send an encoded message, preceded by its length."""
    pipe.write(len(data).to_bytes(_LENGTH_SIZE))
    pipe.write(data)
    pipe.flush()


def read_frame(pipe: IO[bytes]) -> bytes:
    """Return an encoded message, or raise `EOFError` if the other process has gone."""
    size = int.from_bytes(pipe.read(_LENGTH_SIZE))
    if not 0 < size <= _MAX_MESSAGE or len(data := pipe.read(size)) < size:
        raise EOFError
    return data
