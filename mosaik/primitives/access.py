"""Who may do what: a caller's rights, and the replicated record of the rights that were withdrawn."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

import msgspec

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.errors import PermissionDenied

#: Each role includes those before it.
Role = Literal["read", "write", "operator"]
ROLES: Final[tuple[Role, ...]] = ("read", "write", "operator")
#: The most revoked names. It is part of the log format.
MAX_REVOKED: Final = 10_000


class OperatorCommand:
    """The base of a command that needs the role operator. The member that receives one logs its ``repr``."""

    __slots__ = ()


class Caller(NamedTuple):
    """An authenticated client without the group key.

    Empty ``prefixes`` allow every key. An empty ``allow`` allows every command, query and watch. Otherwise it
    names the only commands and queries, and watches need ``allow_watch``.
    """

    name: str
    role: Role
    prefixes: tuple[bytes, ...] = ()
    allow: frozenset[str] = frozenset()
    allow_watch: bool = False

    def lacks(self, role: Role, action: str) -> PermissionDenied | None:
        """Return the error for an action that needs ``role``, or None if the caller's includes it."""
        if ROLES.index(self.role) >= ROLES.index(role):
            return None
        return self.denial(f"has the role {self.role}, and {action} needs the role {role}")

    def denial(self, condition: str) -> PermissionDenied:
        return PermissionDenied(
            f"not permitted: the credential {self.name!r} {condition}. Use another credential"
        )


class Access(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The names that a group no longer accepts, as of one position in its log.

    A change is an `Access` too, and is merged by union. So changes may be repeated and reordered,
    and none undoes another. The session table holds the record, and snapshots hold it as a row.
    """

    revoked: frozenset[str] = frozenset()

    def merge(self, change: Access) -> Access:
        """Return the record after a change, unless that would exceed `MAX_REVOKED`."""
        revoked = self.revoked | change.revoked
        return Access(revoked) if len(revoked) <= MAX_REVOKED else self

    def refusal(self, name: str) -> PermissionDenied | None:
        """Return the error for a caller whose name is revoked, or None."""
        if name not in self.revoked:
            return None
        message = f"the credential {name!r} is revoked. Issue a credential with a new name"
        return PermissionDenied(message, "revoked")


#: The limit of one change. With `MAX_REVOKED`, it bounds the record.
access_codec: Final[Codec[Access]] = PlainCodec(Access, limit=1024)
