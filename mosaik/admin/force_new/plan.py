"""Plan the recovery from a permanent quorum loss: choose the surviving log that continues.

Theory of operation
-------------------
Without a quorum, no leader can be elected and no member added. Only an operator can know that the
missing voters will never return, so recovery is manual and has two steps: a plan, which changes
nothing, and `mosaik.admin.force_new.apply`.

Planning reads every entry of every surviving store, because all but one will be discarded. Corrupt
stores are not eligible. The plan chooses the most up-to-date log: the one with the highest last
term, and among those the longest (the election restriction, thesis §3.6.1).

That log holds every acknowledged command if each possible quorum included a surviving voter.
Otherwise, commands that only the lost voters held are lost. The same risk exists if a learner is
lost together with half of the voters: they may have promoted it, and formed a quorum that no
surviving node has heard of.

A log with a suspect tail (corrupt only after the last entry known to be acknowledged) can be
chosen, and continues up to the corruption. But it does not count as a surviving voter in the
argument above.

A snapshot that is newer than its node's log competes in place of that log, by its last entry. A node saves
one when its store was rolled back (`mosaik.admin.force_new.outside`). Its entries were committed, so there
is no plan if the chosen log went on without them.

Only the chosen log needs its snapshot. If that is missing, there is no plan: choosing a shorter log
instead would discard commands, perhaps only because the operator did not name the snapshot store.
"""

import os
from collections.abc import Callable, Sequence
from typing import Annotated, Final

import msgspec

from mosaik._util.text_files import decode_text
from mosaik.admin.force_new.survey import (
    FENCED,
    Hex,
    ReplicaId,
    SurveyedLog,
    SurvivingStore,
    Text,
    mark_stale,
    replica_ids,
    survey_store,
)
from mosaik.admin.progress import ProgressCallback, ignore_progress
from mosaik.errors import ConfigError, SnapshotUnavailable
from mosaik.primitives.membership import Role, next_store_id
from mosaik.primitives.position import Cursor
from mosaik.storage.framework.batch import STORE_ID_SIZE
from mosaik.storage.framework.state import term_at

_VERSION: Final = 3
#: The maximum size of a plan file, in bytes.
MAX_PLAN: Final = 1024 * 1024


class RecoveryPlan(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A recovery plan, as stored in a plan file. All ids are in hex.

    Attributes:
        peer: The peer id of the chosen replica, whose log continues.
        store: The store id of the chosen replica.
        chosen: The URL of the chosen store, for display only. It has no password, so it may not be
            unique.
        new_store: The store id that the chosen replica will get.
        surviving_stores: All stores that were read, including the chosen one.
        lost_voters: The voters without a usable surviving store, as abbreviated ``peer/store``.
        possibly_promoted_learners: Missing or corrupt learners, which the lost voters may have
            promoted.
        complete: Whether every possible quorum of the chosen log's configurations included a
            surviving voter, and no learner may have been promoted. The log then holds every
            acknowledged command, unless the lost voters had removed a surviving one without its
            knowledge: a removal is committed by the remaining voters alone.
        lost_indexes: The first and the last index that a member is known to have held, and that the
            chosen state lacks. They may have been acknowledged. None if no such index is known.
    """

    version: int
    group: Hex
    cluster_id: Hex
    peer: Hex
    store: Hex
    chosen: Text
    new_store: Hex
    surviving_stores: Annotated[list[SurvivingStore], msgspec.Meta(max_length=1000)]
    lost_voters: list[Text]
    possibly_promoted_learners: list[Text]
    complete: bool
    lost_indexes: tuple[int, int] | None = None

    @property
    def position(self) -> Cursor:
        """The last entry that the new cluster keeps."""
        chosen = filter(self.is_chosen, self.surviving_stores)
        return max((each.position for each in chosen), default=Cursor())

    def is_chosen(self, store: SurvivingStore) -> bool:
        return (store.peer, store.store) == (self.peer, self.store)


def plan_to_bytes(plan: RecoveryPlan) -> bytes:
    """Encode a plan as the JSON content of a plan file."""
    return msgspec.json.format(msgspec.json.encode(plan), indent=2) + b"\n"


def plan_from_bytes(text: bytes) -> RecoveryPlan:
    """Decode the content of a plan file."""
    if len(text) > MAX_PLAN:
        raise ConfigError(f"the plan is too long; the limit is {MAX_PLAN} bytes")
    try:
        plan = msgspec.json.decode(decode_text(text, "the plan"), type=RecoveryPlan)
    except msgspec.MsgspecError as error:
        raise ConfigError(f"this is not a plan from `mosaik recover plan`: {error}") from error
    if plan.version != _VERSION:
        raise ConfigError(
            f"the plan has version {plan.version}, but this mosaik supports only version {_VERSION}"
        )
    return plan


def make_plan(
    urls: Sequence[str],
    choose: Callable[[list[bytes]], list[bytes]] = list,
    report: ProgressCallback = ignore_progress,
    *,
    rolled_back: bool = False,
    snapshots: Sequence[str] = (),
) -> RecoveryPlan:
    """Read all surviving stores, and return a plan that names the log to continue. No log is changed.

    ``choose`` picks the group to recover from a store's group ids. ``rolled_back`` says that the stores on a
    database server were rolled back, so that their nodes refuse to start on them. The snapshot stores at the
    URLs ``snapshots`` are searched besides the stores' data directories.

    Raises `ConfigError` if a quorum has survived or no log can be chosen, and `SnapshotUnavailable` if the
    most up-to-date log lacks its snapshot.
    """
    logs = mark_stale([survey_store(url, choose, report, snapshots) for url in urls])
    _require_one_cluster(logs)
    _require_quorum_lost(logs, rolled_back=rolled_back)
    eligible = [each for each in logs if not each.record.problem]
    _require_nothing_to_repair(logs, eligible)
    if not eligible:
        raise ConfigError(
            "none of these logs can be recovered: "
            + "; ".join(f"{each.record.url}: {each.record.problem}" for each in logs)
            + (
                ". See `mosaik log verify` for details. If you have a backup, use `mosaik "
                "log restore --new-cluster`; `mosaik log backup --salvage` makes one from "
                "the entries before the corruption"
            )
        )
    best = _choose(eligible)
    _require_applied_kept(best, eligible)
    present = {each.record.id: each for each in eligible}
    reliable = {
        id_
        for id_, each in present.items()
        if not (each.record.suspect or each.record.stale or each.record.saved_index)
    }
    complete = not any(each.has_lost_config or each.record.no_watermark for each in eligible)
    voters: set[ReplicaId] = set()
    lost: set[ReplicaId] = set()
    learners: set[ReplicaId] = set()
    for configuration in best.configurations:
        members = replica_ids(configuration.voters)
        surviving = len(members & reliable)
        # An acknowledged entry is on a majority, and so on a survivor unless a majority is missing.
        complete &= len(members) - surviving <= len(members) // 2
        voters |= members
        # If a learner was promoted, half of these voters and that learner were a majority.
        learners |= replica_ids(
            each.replica
            for each in configuration.members
            if each.role is Role.LEARNER and not each.observer
        )
        lost |= members - {*present}
    learners -= reliable | voters
    complete &= not learners
    survivors = [
        msgspec.structs.replace(each.record, voter=each.record.id in voters) for each in logs
    ]
    return RecoveryPlan(
        version=_VERSION,
        group=best.group.hex(),
        cluster_id=best.cluster_id.hex(),
        peer=best.record.peer,
        store=best.record.store,
        chosen=best.record.url,
        new_store=next_store_id(bytes.fromhex(best.record.store), os.urandom(STORE_ID_SIZE)).hex(),
        surviving_stores=survivors,
        lost_voters=_abbreviate(lost),
        possibly_promoted_learners=_abbreviate(learners),
        complete=complete,
        lost_indexes=None if complete else _lost_indexes(best.record.position, logs),
    )


def _choose(eligible: Sequence[SurveyedLog]) -> SurveyedLog:
    """Return the most up-to-date log. Among equally current logs, prefer a log with a usable snapshot."""
    best = max(
        eligible,
        key=lambda each: (
            each.record.position,
            not each.snapshot_problem,
            not each.record.saved_index,
        ),
    )
    if best.snapshot_problem:
        raise SnapshotUnavailable(
            f"{best.record.url} has the most up-to-date log, but {best.snapshot_problem}. If the "
            "snapshot is lost, `mosaik recover repair` can take one from another store; if that "
            "fails too, make the plan without this store"
        )
    return best


def _require_applied_kept(best: SurveyedLog, eligible: Sequence[SurveyedLog]) -> None:
    """Raise `ConfigError` if the chosen log lacks a committed entry that a surviving snapshot includes.

    That happens if voters restarted on rolled-back stores, and continued the log without that entry.
    """
    state = None if best.record.saved_index else best.state
    for each in eligible:
        term, index = each.applied
        is_replaced = state is not None and term_at(state, index) not in (None, term)
        if is_replaced or index > best.record.position.index:
            raise ConfigError(
                f"the node of {each.record.url} has a snapshot up to entry {index} of term {term}, but "
                f"{best.record.url} continued without that entry. The two cannot be merged. To keep the "
                "snapshot, make the plan without the stores that continued, and run "
                "`mosaik log reset URL --group ID` on them. To keep their log, move that snapshot away"
            )


def _lost_indexes(end: Cursor, logs: Sequence[SurveyedLog]) -> tuple[int, int] | None:
    known = [each.reached for each in logs]
    known += [acked for each in logs for _, acked in each.acked_positions]
    # A longer log of an earlier term ends with entries that were never committed.
    last = max((each.index for each in known if each.term >= end.term), default=0)
    return (end.index + 1, last) if last > end.index else None


def _require_quorum_lost(logs: Sequence[SurveyedLog], *, rolled_back: bool) -> None:
    """Raise `ConfigError` if a majority of the voters has survived, even if some entries need repair.

    The group can then continue without a recovery, which would discard all logs but one.
    """
    usable = [each for each in logs if each.repairable or each.record.problem in ("", FENCED)]
    named = [each for each in usable if each.configurations]
    if not named:
        return
    newest = max(
        named,
        key=lambda each: (each.record.position, each.record.suspect),
    )
    voters = replica_ids(newest.configurations[-1].voters)
    # A suspect tail may exist on no other replica. Corrupt entries before it were acknowledged, so
    # they can be repaired.
    counting = {
        each.record.id: each.record
        for each in usable
        if (each.repairable or not each.record.suspect)
        and not each.record.stale
        and not (rolled_back and (each.record.no_watermark or each.record.saved_index))
    }
    surviving = [counting[each] for each in voters if each in counting]
    if len(surviving) <= len(voters) // 2:
        return
    advice = ""
    if any(each.repairable for each in usable):
        advice = (
            ". The nodes repair each other's corrupt entries, and so does `mosaik "
            "recover repair` while they are stopped; only if both fail, make the plan "
            "without the corrupt stores"
        )
    if any(each.no_watermark or each.saved_index for each in surviving):
        advice += (
            ". But if the nodes report that their stores were rolled back or lack "
            "acknowledged data, the server was restored from a backup: stop them all "
            "again, and make the plan with --rolled-back"
        )
    elif rolled_back:
        advice += (
            ". A node whose store was rolled back rejoins after `mosaik log reset URL --group ID`"
        )
    raise ConfigError(
        f"{len(surviving)} of {len(voters)} voters are left, which is a majority: start their "
        f"nodes, and the group continues without data loss{advice}"
    )


def _require_nothing_to_repair(
    logs: Sequence[SurveyedLog], eligible: Sequence[SurveyedLog]
) -> None:
    """Raise `ConfigError` if a log with corrupt entries reaches further than every usable log.

    `mosaik.admin.repair` might make that log the best one to continue, so it must not be discarded yet.
    """
    furthest = max((each.held_until for each in eligible), default=Cursor())
    repairable = [each for each in logs if each.repairable and each.held_until > furthest]
    if repairable and len(logs) > 1:
        named = ", ".join(each.record.url for each in repairable)
        raise ConfigError(
            f"{named} holds more than the others, but some of its entries are corrupt; "
            "run `mosaik recover repair` on these stores. If no other store has those "
            "entries, they are lost: then make the plan without that store"
        )


def _abbreviate(replicas: set[ReplicaId]) -> list[str]:
    return sorted({f"{peer[:10]}/{store[:6]}" for peer, store, _ in replicas})


def _require_one_cluster(logs: Sequence[SurveyedLog]) -> None:
    groups = {each.group for each in logs if each.group}
    clusters = {each.cluster_id for each in logs if each.cluster_id}
    replicas = [(each.record.peer, each.record.store) for each in logs if each.record.store]
    if not logs or len(groups) > 1:
        raise ConfigError(f"these are logs of {len(groups)} groups; name the stores of one")
    if len(clusters) > 1:
        raise ConfigError(
            f"these are logs of {len(clusters)} clusters, which hold different commands; "
            "name the stores of the one to keep, and run `mosaik log reset URL --group ID` on the others"
        )
    if len({*replicas}) < len(replicas):
        raise ConfigError(
            "two of these stores are the same replica; name each store once, and no copies"
        )
