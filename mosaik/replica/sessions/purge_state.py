"""The replicated progress of a *purge*, which erases deleted data from the files of every member.

The members do that one at a time. Each `PurgeStep` is a log entry that changes the progress; see
`mosaik.services.purge`.

These classes and `MAX_FORMER` are part of the log format. A step may be logged twice.
"""

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.primitives.hard_state import SnapshotMetadata
from mosaik.primitives.membership import Replica

#: The most former members that are listed. Earlier ones are only counted.
MAX_FORMER: Final = 100


class Begin(Struct, frozen=True, array_like=True, tag=0):
    """The log entry that begins a purge of deleted data from all files. It supersedes any earlier purge.

    ``unfinished`` describes the state machine's work that may still hold deleted values, with remedies.
    With ``backups``, the continuous backup deletes its older objects without waiting for their retention.
    """

    unfinished: tuple[str, ...] = ()
    backups: bool = False


class Claim(Struct, frozen=True, array_like=True, tag=1):
    """The log entry by which ``replica`` takes its turn to erase deleted data from its files.

    It has an effect only if the turn still belongs to ``holder``, so two members cannot both take it.
    """

    replica: Replica
    holder: Replica | None


class TurnOutcome(Struct, frozen=True, array_like=True):
    """The result of one member's attempt to erase deleted data from its own files.

    Attributes:
        error: Why it has failed, or an empty string.
        remains: What no purge can reach or check, such as a database server's files.
        leftovers: The member's files that may still hold deleted values, each with its remedy.
    """

    replica: Replica
    error: str = ""
    remains: tuple[str, ...] = ()
    leftovers: tuple[str, ...] = ()

    @property
    def is_clean(self) -> bool:
        return not self.error and not self.leftovers


class Finish(Struct, frozen=True, array_like=True, tag=2):
    """The log entry that reports how one member's part of a purge has ended, and frees its turn.

    ``index`` is the log index at which that purge began.
    """

    index: int
    outcome: TurnOutcome


class Forget(Struct, frozen=True, array_like=True, tag=3):
    """The log entry that stops purges from waiting for the former members in ``replicas``.

    Purges otherwise wait for them, because their files may hold deleted data. Former members that did not fit
    the list are only counted. They are forgotten too, if their count still equals ``unlisted``.
    """

    replicas: tuple[Replica, ...] = ()
    unlisted: int = 0


PurgeStep = Begin | Claim | Finish | Forget
step_codec: Final[Codec[PurgeStep]] = PlainCodec(PurgeStep)


class PurgeState(Struct, frozen=True, array_like=True, tag=4):
    """The progress of the latest purge, and the former members whose files may still hold deleted data.

    Every purge waits for those former members.

    Attributes:
        index: The index at which the purge began, or 0 if there has been none.
        unfinished: See `Begin`.
        holder: The member whose turn it is to purge its files, or None.
        outcomes: The latest turn of each member and former member in this purge.
        former: The durable replicas that have left the configuration and may have files, oldest first.
        backups_index: The index of the latest purge that includes the backups, or 0.
        unlisted: The number of former members for which ``former`` had no room.
    """

    index: int = 0
    unfinished: tuple[str, ...] = ()
    holder: Replica | None = None
    outcomes: tuple[TurnOutcome, ...] = ()
    former: tuple[Replica, ...] = ()
    backups_index: int = 0
    unlisted: int = 0

    def outcome_of(self, replica: Replica) -> TurnOutcome | None:
        return next((each for each in self.outcomes if each.replica == replica), None)

    def after(self, step: PurgeStep, index: int) -> PurgeState:
        """Return the purge's progress after ``step``, which is in the log entry at ``index``."""
        if isinstance(step, Begin):
            return replace(
                self,
                index=index,
                unfinished=step.unfinished,
                outcomes=(),
                backups_index=index if step.backups else self.backups_index,
            )
        if isinstance(step, Claim):
            return replace(self, holder=step.replica) if self.holder == step.holder else self
        if isinstance(step, Forget):
            return replace(
                self,
                former=tuple(each for each in self.former if each not in step.replicas),
                unlisted=0 if step.unlisted == self.unlisted else self.unlisted,
            )
        return self._after_turn(step)

    def _after_turn(self, step: Finish) -> PurgeState:
        replica, outcomes, former = step.outcome.replica, self.outcomes, self.former
        if step.index == self.index:
            outcomes = (*(each for each in outcomes if each.replica != replica), step.outcome)
            if (
                step.outcome.is_clean
            ):  # It has accounted for the files of its node's earlier replicas.
                former = tuple(it for it in former if it.peer != replica.peer or it == replica)
        holder = None if self.holder == replica else self.holder
        return replace(self, holder=holder, outcomes=outcomes, former=former)

    def after_configuration(self, metadata: SnapshotMetadata) -> PurgeState:
        """Return a copy whose list of former members reflects the newest membership change in ``metadata``.

        A node that is a durable member again needs no entry in ``former``. Purges wait for it as a
        member, and its next removal lists it again.
        """
        if len(metadata.configs) < 2:
            return self
        (_, old), (_, new) = metadata.configs[-2:]
        removed = [it.replica for it in old.members if not it.volatile and not new.find(it.replica)]
        superseded = {it.replica.peer for it in new.members if not it.volatile}
        former = [it for it in self.former if it.peer not in {each.peer for each in removed}]
        former = [it for it in (*former, *removed) if it.peer not in superseded]
        listed = tuple(former[-MAX_FORMER:])
        return replace(
            self,
            outcomes=tuple(
                it for it in self.outcomes if it.replica in listed or new.find(it.replica)
            ),
            former=listed,
            unlisted=self.unlisted + len(former) - len(listed),
        )
