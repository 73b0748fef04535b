"""The replicated record of the latest purge, and the steps that change it; see `runtime.purge`.

These classes are part of the log format. A step may be logged twice.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.primitives.membership import Replica


class Begin(Struct, frozen=True, array_like=True, tag=0):
    """Begin a purge, which supersedes any earlier one. ``remains`` is what it is known not to reach.

    With ``backups``, the continuous backup deletes its older objects without waiting for their retention.
    """

    remains: tuple[str, ...] = ()
    members: tuple[Replica, ...] = ()
    backups: bool = False


class Claim(Struct, frozen=True, array_like=True, tag=1):
    """Give the turn to ``replica``, if ``holder`` still has it."""

    replica: Replica
    holder: Replica | None


class TurnOutcome(Struct, frozen=True, array_like=True):
    """Why a member's turn has failed, or else what it could not reach."""

    replica: Replica
    error: str = ""
    remains: tuple[str, ...] = ()


class Finish(Struct, frozen=True, array_like=True, tag=2):
    """End a turn in the purge at ``index``, and forget the outcomes of replicas that are ``gone``."""

    index: int
    outcome: TurnOutcome
    gone: tuple[Replica, ...] = ()


PurgeStep = Begin | Claim | Finish
step_codec: Final[Codec[PurgeStep]] = PlainCodec(PurgeStep)


class PurgeRecord(Struct, frozen=True, array_like=True, tag=4):
    """The purge that began at ``index``, which is 0 if there has been none. ``holder`` has the turn.

    ``unfinished`` are the members at its beginning that are not done. A removal does not erase their files.
    ``backups_index`` is the index of the latest purge that includes the backups, or 0.
    """

    index: int = 0
    remains: tuple[str, ...] = ()
    holder: Replica | None = None
    outcomes: tuple[TurnOutcome, ...] = ()
    unfinished: tuple[Replica, ...] = ()
    backups_index: int = 0

    def outcome_of(self, replica: Replica) -> TurnOutcome | None:
        return next((each for each in self.outcomes if each.replica == replica), None)

    def after(self, step: PurgeStep, index: int) -> PurgeRecord:
        """Return the record after the step in the entry at ``index``."""
        if isinstance(step, Begin):
            backups_index = index if step.backups else self.backups_index
            return PurgeRecord(index, step.remains, self.holder, (), step.members, backups_index)
        if isinstance(step, Claim):
            return replace(self, holder=step.replica) if self.holder == step.holder else self
        replica, outcomes, unfinished = step.outcome.replica, self.outcomes, self.unfinished
        if step.index == self.index:
            others = [each for each in outcomes if each.replica not in (replica, *step.gone)]
            outcomes = (*others, step.outcome)
            if not step.outcome.error:
                unfinished = tuple(each for each in unfinished if each.peer != replica.peer)
        holder = None if self.holder == replica else self.holder
        return replace(self, holder=holder, outcomes=outcomes, unfinished=unfinished)
