"""Read the name of the command, query or task from an encoded call."""

from typing import Final

import msgspec

#: The key under which a call holds the method's name. No argument can have this name.
NAME_FIELD: Final = "@"
#: What `name_in` returns for a map without that key.
NO_NAME: Final = "@other"
#: Starts the name of a task's call, which is otherwise encoded and recorded as a command is.
TASK_PREFIX: Final = "@task:"


class _Named(msgspec.Struct, gc=False):
    name: str = msgspec.field(default=NO_NAME, name=NAME_FIELD)


_decode_name: Final = msgspec.msgpack.Decoder(_Named).decode


def name_in(call: bytes) -> str:
    """Return the name in an encoded call, even if this code declares no such call."""
    return _decode_name(call).name


def describe_call(kind: str, machine: str, name: str) -> str:
    """Return a call's name in the application's words, such as "command Shop.put" or "task charge"."""
    if name.startswith(TASK_PREFIX):
        return f"task {name.removeprefix(TASK_PREFIX)}"
    return f"{kind} {machine}.{name}" if machine else f"{kind} {name}"
