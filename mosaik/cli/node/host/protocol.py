"""The messages between ``mosaik node -- COMMAND`` (the supervisor) and its child that runs the member.

The member's standard input carries a `Launch` as one line of JSON, and then one `Request` per line. Its
end stops the member, which stays in its groups. Standard output carries each `Notice` as an event of
`mosaik.cli.node.stdio`, which may have a list of messages as ``problems``.

A deploy may start a member of a later release of mosaik, so change none of these names.
"""

from enum import StrEnum
from typing import Any

import msgspec

from mosaik._system.locked_files import LockedFiles


class Launch(msgspec.Struct, frozen=True, kw_only=True):
    """The instructions with which the parent process starts a member process.

    They are sent through a pipe instead of the command line, because a storage URL may hold a password.

    Attributes:
        directory: The working directory. Its links are not resolved, so that a link such as ``current`` can
            be pointed at a new release.
        config_file: The configuration file. Its links are not resolved either.
        arguments: The settings that override the file.
        reloads: Whether each edit of the code is deployed, as ``--reload`` asks.
        is_successor: Whether another member still runs. The new member then checks its code, and waits.
        witness_files: The directory that the members share with the command; see
            `mosaik.protocol.calls.witness`.
        has_random_port: Whether the supervisor has picked the port in ``arguments``.
    """

    directory: str
    config_file: str | None
    arguments: dict[str, Any]
    reloads: bool
    is_successor: bool = False
    witness_files: LockedFiles | None = None
    has_random_port: bool = False


class Request(StrEnum):
    """A request that the supervisor sends to the member's process."""

    #: To a successor: the data directory is free.
    START = "start"
    #: Reload the keys and tickets, and answer with `Notice.CHANGED` or `Notice.UNCHANGED`.
    RELOAD = "reload"
    #: Stop as a node does at SIGTERM, which includes ``leave_on_shutdown``.
    SHUT_DOWN = "shut_down"


class Notice(StrEnum):
    """A message that the member's process sends to the supervisor."""

    #: From a successor: the groups would accept its code. Otherwise it says why not, and exits.
    ACCEPTED = "accepted"
    #: The member has opened its stores.
    STARTED = "started"
    #: The member is about to exit because of an error. The error is the event's only problem.
    FAILED = "failed"
    #: The member has caught up in all its groups.
    ONLINE = "online"
    #: Whether the code on disk differs from the code that runs. The problems are those of the keys.
    CHANGED = "changed"
    UNCHANGED = "unchanged"
    #: With ``--reload``: a file was saved, and the code differs.
    EDITED = "edited"
