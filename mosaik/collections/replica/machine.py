"""The state machine that every collection runs.

Theory of operation
-------------------
The machine holds keys and values as the bytes that the writer encoded. So applying a command runs no
application code, a read decodes a fresh object that the caller may modify, and a shallow copy of the
contents is a snapshot. No command of a handle raises: its result says what happened.

Handles read `CollectionMachine.visible` on the event loop at any time, but `restore` runs on a worker
thread. It therefore builds new contents, and the event loop makes them visible between two of its
callbacks. Code that does not await sees one state in all of its reads.

A snapshot is a header chunk followed by the rows of the contents, in their order of iteration.
"""

import asyncio
import hashlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from typing import Any, ClassVar, Final

import msgspec

from mosaik._util.loops import start_in_thread
from mosaik.encoding.chunks import decode_items, encode_items, require_end
from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.errors import CodecError
from mosaik.primitives.ids import Digest
from mosaik.state_machine.protocol.concurrent_snapshots import copies_state
from mosaik.state_machine.protocol.state_machine import ApplyContext, Hasher, StateMachine

#: The result of any command. Sessions store results in snapshots, so the type must be complete.
Result = bool | int | bytes | tuple[bytes, ...] | None


#: The header of a snapshot: `Contents.version`, `Contents.origin`, `Contents.arrivals` and the length.
_header_codec: Final[Codec[tuple[int, int, int, int]]] = PlainCodec(tuple[int, int, int, int])


class Contents(ABC):
    """The state of one replica of a collection."""

    #: The union of the commands that apply to these contents.
    command_type: ClassVar[Any]
    #: The type of one of the `frozen_rows`.
    row_type: ClassVar[Any]

    def __init__(self) -> None:
        self.version = self.origin = 0  # Versions from 1 to below `origin` are of earlier clusters.
        self.arrivals = 0  # A counter for contents that number their items.
        self.has_changed = False  # Set by a command, and cleared by the machine.

    @abstractmethod
    def __len__(self) -> int: ...

    @abstractmethod
    def frozen_rows(self) -> Iterator[Any]:
        """Return an iterator over the current items in their encoded form, as a snapshot stores them.

        Later commands do not affect the iterator, and any thread may read it.
        """

    @abstractmethod
    def load(self, rows: list[Any]) -> None:
        """Append items that were read from a snapshot, in the form that `frozen_rows` yields."""

    @abstractmethod
    def free(self) -> None:
        """Drop the items in steps, so that other threads can run meanwhile."""


class Write[R](msgspec.Struct, frozen=True, array_like=True):
    """The base class of the commands that change a collection. `R` is the type of the result.

    A subclass's msgspec tag and the order of its fields are part of the log format.
    """

    def apply(self, contents: Any, /) -> R:
        """Change the contents and return the result."""
        raise NotImplementedError


class CollectionMachine[S: Contents](StateMachine[Write[Result], None, Result]):
    """The state machine that applies commands to one collection's `Contents`.

    Its only query is the value None, which returns the version of the contents. `create` returns empty
    contents. The collection classes, such as `Dict`, read the contents from the attribute `visible`.
    """

    def __init__(self, signature: Digest, create: Callable[[], S]) -> None:
        self._signature = signature
        self._create = create
        self._loop = asyncio.get_running_loop()
        self._contents = self.visible = create()

    @property
    def command_type(self) -> Any:
        return self._contents.command_type

    @property
    def query_type(self) -> Any:
        return None

    @property
    def result_type(self) -> Any:
        return Result

    def signature(self) -> Digest:
        return self._signature

    def apply(self, command: Write[Result], context: ApplyContext) -> Result:
        contents = self._contents
        result = command.apply(contents)
        if contents.has_changed:
            contents.version = max(context.cursor.index, contents.origin, contents.version + 1)
            contents.has_changed = False
        return result

    def on_new_cluster(self, context: ApplyContext, origin: int) -> None:
        contents = self._contents
        if origin:
            contents.origin = max(origin, contents.origin + 1, contents.version + 1)
            contents.version = contents.version and contents.origin

    def query(self, query: None) -> Result:
        return self._contents.version

    def reset(self) -> None:
        self._contents = self._create()
        self._publish()

    @copies_state
    def snapshot(self) -> Iterator[bytes]:
        contents = self._contents
        chunks = encode_items(contents.frozen_rows())
        header = (contents.version, contents.origin, contents.arrivals, len(contents))
        yield _header_codec.encode(header)
        yield from chunks

    def state_digest(self) -> Hasher:
        return hashlib.sha256()

    def restore(self, chunks: Iterable[bytes]) -> None:
        contents, remaining = self._create(), iter(chunks)
        header = _header_codec.decode(next(remaining, b""))
        contents.version, contents.origin, contents.arrivals, count = header
        for rows in decode_items(remaining, contents.row_type, count):
            contents.load(rows)
        require_end(remaining)
        if len(contents) != count:
            raise CodecError(
                f"the snapshot of a collection with {count} items holds {len(contents)}"
            )
        self._contents = contents
        # Callbacks run in order, so this one runs before the group learns that the restore is done.
        self._loop.call_soon_threadsafe(self._publish)

    def _publish(self) -> None:
        replaced, self.visible = self.visible, self._contents
        if replaced is not self.visible and len(replaced):
            # Freeing a million items at once would stall the event loop.
            start_in_thread(None, replaced.free)
