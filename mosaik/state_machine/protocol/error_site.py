"""The *site* of an application's exception (its node, log index and traceback), for use in another process.

Theory of operation
-------------------
Frames show paths and source code, so the holder of a credential must not get them.

* A command's site is an attribute of its `CommandFailed`, which the log holds. Members pass that on
  without reading it. So the leader leaves the frames out if the command
  came with a credential. Sessions and idempotency keys belong to one caller, so no other gets that result.
* A query's site is part of the reply, and the member that ran the query knows its client.
* A task's site is in its row. Members remove the frames when they answer an operator with a credential.

Only one node formats the frames. Replicas copy its text, so they agree even if their paths differ.
"""

import linecache
from collections import deque
from traceback import walk_tb
from types import CodeType
from typing import Final, Self

import msgspec

from mosaik.errors import CommandFailed, MosaikError, Rejected, RemoteTraceback, VersionNotInForce
from mosaik.state_machine.protocol.calls import describe_error

MAX_FRAMES_BYTES: Final = 4096
#: The limit of one path, name, source line or message.
_MAX_PART_BYTES: Final = 300
#: The room for what surrounds the frames of one exception.
_RESERVED_BYTES: Final = _MAX_PART_BYTES + 100
_LINK: Final = "\n\nThat led to:\n\n"


class ErrorSite(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Where an application's exception was raised: the node, the log index and the formatted frames.

    This is the form in which a `RemoteTraceback` is stored and sent.
    """

    node: str
    index: int | None = None
    frames: str = ""

    @classmethod
    def of(cls, error: BaseException, node: str, index: int | None, *, is_restricted: bool) -> Self:
        return cls(node, index, "" if is_restricted else format_frames(error))

    def as_cause(self) -> RemoteTraceback:
        return RemoteTraceback(self.node, self.index, self.frames)

    def annotate(self, failure: CommandFailed) -> CommandFailed:
        """Store this node, log index and traceback in ``failure``, so its copies show them as the cause."""
        vars(failure).update(_node=self.node, _index=self.index, _frames=self.frames)
        return failure


def is_unexpected(error: BaseException) -> bool:
    """Return True if a query's error suggests a bug: it is neither a rejection nor mosaik's own refusal."""
    if isinstance(error, Rejected | VersionNotInForce):
        return False
    is_refusal = isinstance(error, MosaikError) and not isinstance(error, CommandFailed)
    return not is_refusal or bool(_application_frames(error))


def format_frames(error: BaseException) -> str:
    """Format an exception and its causes in `MAX_FRAMES_BYTES`, or return "" if only mosaik's code ran.

    `traceback` has no limit in bytes, and it examines every file and parses every line on each call.
    """
    blocks = deque[str]()
    seen = set[int]()
    room = MAX_FRAMES_BYTES
    has_frames = False
    current: BaseException | None = error
    while current is not None and id(current) not in seen and room >= _RESERVED_BYTES:
        seen.add(id(current))
        frames = _application_frames(current)
        has_frames |= bool(frames)
        lines = ["Traceback (most recent call last):"] if frames else []
        lines += _format_ends(frames, room - _RESERVED_BYTES)
        blocks.appendleft("\n".join([*lines, _clip(describe_error(current))]))
        room -= len(blocks[0].encode()) + len(_LINK)
        current = _cause_of(current)
    return _LINK.join(blocks) if has_frames else ""


def _cause_of(error: BaseException) -> BaseException | None:
    if issubclass(type(error), BaseExceptionGroup):
        members: tuple[BaseException, ...] = getattr(error, "exceptions", ())
        return next(iter(members), None)
    return error.__cause__ if error.__suppress_context__ else error.__context__


def _application_frames(error: BaseException) -> deque[tuple[CodeType, int]]:
    return deque(
        (frame.f_code, line or 0)
        for frame, line in walk_tb(error.__traceback__)
        if not str(frame.f_globals.get("__name__")).startswith("mosaik.")
    )


def _format_ends(frames: deque[tuple[CodeType, int]], room: int) -> list[str]:
    """Format as many traceback frames as fit in ``room`` bytes, taking them from both ends.

    The outermost frames are kept too, because they show where the application called a library.
    """
    outer, inner = list[str](), list[str]()
    while frames:
        is_outer = len(outer) < len(inner)
        code, line = frames.popleft() if is_outer else frames.pop()
        text = f'  File "{_clip(code.co_filename)}", line {line}, in {_clip(code.co_name)}'
        if source := _source(code.co_filename, line):
            text += f"\n    {source}"
        room -= len(text.encode()) + 1
        if room < 0:
            outer.append(f"  [{len(frames) + 1} more]")
            break
        (outer if is_outer else inner).append(text)
    return outer + inner[::-1]


def _source(path: str, line: int) -> str:
    try:
        return _clip(linecache.getline(path, line).strip())
    except Exception:  # noqa: BLE001 - generated code may have any path, and any loader
        return ""


def _clip(text: str) -> str:
    return text.encode(errors="replace")[:_MAX_PART_BYTES].decode(errors="ignore")
