"""The reports on a purge, which erases deleted data from all members' files."""

from typing import Final

import msgspec

from mosaik.protocol.reports.backup import BackupPurgeReport

#: What `forget_member` takes in place of a peer id, for the former members that are only counted.
UNLISTED: Final = "unlisted"


class MemberPurgeReport(msgspec.Struct, frozen=True, kw_only=True):
    """One member's part of a purge.

    Attributes:
        peer: The member's peer id in hex.
        name: The member's name, or an empty string.
        state: ``"done"``, ``"working"``, ``"waiting"`` for its turn, ``"unavailable"``, ``"removed"``,
            ``"failed"``, or ``"incomplete"`` if it has ``leftovers``.
        is_former: True if it is no member any more. The next purge waits for it even if it is done.
        error: Why the member's part has failed, or an empty string.
        leftovers: The member's files that may still hold deleted values, in words and each with its remedy.
        remains: The places that it uses and that no purge can reach or check, in words.
    """

    peer: str
    name: str
    state: str
    is_former: bool = False
    error: str = ""
    leftovers: tuple[str, ...] = ()
    remains: tuple[str, ...] = ()


class PurgeReport(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of a group's latest purge. It has succeeded only if ``is_complete``.

    Attributes:
        index: The log index at which it began, or 0 if the group has never been purged.
        is_complete: True if no member or former member has a file with a value that was deleted before.
        obstacles: Every reason why it is not complete, in words and each with its remedy.
        members: The current members, and the former ones that may have files.
        outstanding: The peer ids of those that are not done, in hex.
        unlisted: The number of further former members, for which the list had no room.
        remains: What no purge can reach, in words.
        has_quorum: False if too few voters are available for the purge to go on.
        pauses_commands: True if some voter is needed for a majority, so that commands wait while that voter
            rewrites its store.
        backup: The progress in the continuous backup, or None if the member that reports has none. Objects
            that only wait for the end of their retention are no obstacle.
    """

    index: int
    is_complete: bool
    obstacles: tuple[str, ...]
    members: tuple[MemberPurgeReport, ...]
    outstanding: tuple[str, ...]
    unlisted: int
    remains: tuple[str, ...]
    has_quorum: bool
    pauses_commands: bool
    backup: BackupPurgeReport | None = None
