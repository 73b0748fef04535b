"""Access control: the rights of a client's credential, and the replicated list of revoked credentials."""

import unicodedata
from collections.abc import Iterable
from typing import Final, Literal, NamedTuple

import msgspec

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.errors import ConfigError, PermissionDenied

#: Each role includes those before it.
Role = Literal["read", "write", "operator", "repair"]
ROLES: Final[tuple[Role, ...]] = ("read", "write", "operator", "repair")
#: This limit is part of the log format.
#: Limit: The revoked names of a group
#: Value: {MAX_REVOKED}
#: Beyond it: `GroupError` when you revoke a further name
#: Metric: `revoked_names`
MAX_REVOKED: Final = 10_000


def require_whole_words(prefixes: Iterable[str], choice: str) -> None:
    """Raise `ConfigError` if a key prefix ends within a word, and so would grant its neighbours' keys too.

    ``choice`` says how the caller can allow such a prefix.
    """
    for prefix in prefixes:
        if unicodedata.category(prefix[-1])[0] in "LMN":  # A letter, its mark, or a number.
            raise ConfigError(
                f"the prefix {prefix!r:.100} ends within a word, so it also covers {prefix + '0/'!r:.100}. "
                f"End it with the separator of your keys, such as '/'. If you mean all of those, {choice}"
            )


class OperatorCommand:
    """The base class of the commands that a client may send only if its credential has the role "operator".

    The member that receives such a command logs its ``repr``.
    """

    __slots__ = ()


class Caller(NamedTuple):
    """The name and the rights of a client that has authenticated with a credential, not with the group key.

    ``prefixes`` limits the client to the keys that start with one of them. If it is empty, every key is
    allowed. An empty ``allow`` allows every command, query and watch. Otherwise ``allow`` names the only
    commands and queries that are allowed, and watches need ``allow_watch``.
    """

    name: str
    role: Role
    prefixes: tuple[bytes, ...] = ()
    allow: frozenset[str] = frozenset()
    allow_watch: bool = False

    def lacks(self, role: Role, action: str) -> PermissionDenied | None:
        """Return the error that refuses ``action`` if the caller's role is below ``role``, or else None."""
        if ROLES.index(self.role) >= ROLES.index(role):
            return None
        return self.denial(f"has the role {self.role}, and {action} needs the role {role}")

    def denial(self, condition: str) -> PermissionDenied:
        return PermissionDenied(
            f"not permitted: the credential {self.name!r} {condition}. Use another credential"
        )


class Access(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The names of the credentials that a group has revoked, as of one position in its log.

    A change is an `Access` too, and is merged by union. So changes may be repeated and reordered, and none
    undoes another. The replicated table of client sessions holds this record, and snapshots store it.
    """

    revoked: frozenset[str] = frozenset()

    def merge(self, change: Access) -> Access:
        """Return this record with the names that ``change`` revokes added to it.

        If the result would have more than `MAX_REVOKED` names, return this record unchanged.
        """
        revoked = self.revoked | change.revoked
        return Access(revoked) if len(revoked) <= MAX_REVOKED else self

    def refusal(self, name: str) -> PermissionDenied | None:
        """Return the error to raise if the credential with this name is revoked, or else None."""
        if name not in self.revoked:
            return None
        message = f"the credential {name!r} is revoked. Issue a credential with a new name"
        return PermissionDenied(message, "revoked")


#: The limit of one change. With `MAX_REVOKED`, it bounds the record.
access_codec: Final[Codec[Access]] = PlainCodec(Access, limit=1024)
