"""A plain `StateMachine` that deletes ranges of a `Table`. The previous release imports it too."""

import msgspec

from mosaik import Digest, Table
from mosaik.machines import StateMachine


class Write(msgspec.Struct, frozen=True, tag=True):
    key: str


class Erase(msgspec.Struct, frozen=True, tag=True):
    prefix: str | None


class Diary(StateMachine[Write | Erase, None, str]):
    """A command returns the keys that are left, one character each."""

    command_type, query_type, result_type = Write | Erase, None, str

    def __init__(self):
        self.rows = Table[str, None]()

    def signature(self):
        return Digest("diary")

    def reset(self):
        self.rows.clear()

    def apply(self, command, context):
        if isinstance(command, Write):
            self.rows[command.key] = None
        else:
            self.rows.delete_range(prefix=command.prefix)
        return self.query(None)

    def query(self, query):
        return "".join(self.rows)

    def snapshot(self):
        return [self.query(None).encode()]

    def restore(self, chunks):
        self.rows = Table(dict.fromkeys(b"".join(chunks).decode()))
