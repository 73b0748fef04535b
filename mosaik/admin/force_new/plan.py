"""When a majority of a group's voters is lost for good: which store goes on, and making it go on.

Theory of operation
-------------------
Without a majority nobody can lead, and nobody can be let in. Only people can know that the others will
never come back, so people decide, in two steps. A *plan* reads all stores that are left, every entry of them,
since all but one will be given up; those that are damaged do not count. It chooses the one whose log has the
newest end: the highest last term, and of these the longest (the order by which voters
choose a leader, thesis §3.6.1). While no more voters are missing than a majority can do without, that log
holds everything that was acknowledged; with more missing, what only the lost ones held is lost. So may it be
when a learner is missing with half of the voters: they can have made it a voter, and with it be a majority of
which nobody who is left has heard. A log that is damaged only beyond what was certainly acknowledged
may go on up to there; that it is left proves nothing.

*Applying* it makes the chosen log the beginning of a new history with that replica as its only voter, in one
transaction: interrupted at any moment the store is as it was or as it has to be, and applying again
finishes. It gets a new store id, which the plan names, so that it is known to be done. Under the new
history's id nothing that a voter of the old one still says is mistaken for a word in the new one: an old
voter that comes back after all is refused. The other stores of the plan are emptied, and their nodes join
as new replicas. A store is known by the replica that it is and not by its place: the plan may have seen a
copy of it. One that is not what the plan saw is left alone.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import Annotated, Final

import msgspec

from mosaik.admin.copy import ProgressCallback, ignore_progress
from mosaik.admin.force_new.survey import (
    Hex,
    ReplicaId,
    SurveyedLog,
    SurvivingStore,
    Text,
    mark_stale,
    replica_ids,
    survey_store,
)
from mosaik.errors import ConfigError
from mosaik.primitives.membership import Role, next_store_id
from mosaik.primitives.position import Cursor
from mosaik.storage.store.batch import STORE_ID_SIZE

__all__ = [
    "RecoveryPlan",
    "SurvivingStore",
    "make_plan",
    "plan_from_bytes",
    "plan_to_bytes",
]

_VERSION: Final = 2
#: No sensible plan is longer, in bytes.
MAX_PLAN: Final = 1024 * 1024


class RecoveryPlan(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What is to be done.

    Attributes:
        version: of this format.
        group, history: whose stores these are, in hex.
        peer, store: the replica whose log goes on, in hex.
        chosen: the URL of its store, for people: without a password, so that others may look the same.
        new_store: the id that it will have, in hex.
        survivors: all that are left, the chosen one included.
        lost: the voters that are not among them, as ``peer/store``.
        heirs: the learners that are not among them, or are damaged, and that the lost voters may have made
            voters.
        complete: whether every majority of the voters that the chosen log names, and of those with one of the
            heirs, had one that is left. Then it holds all that was acknowledged, unless the lost ones had
            removed some of these, which did not hear of it: a removal is committed by those who stay.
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

    def is_chosen(self, survivor: SurvivingStore) -> bool:
        """Whether this is the one whose log goes on."""
        return (survivor.peer, survivor.store) == (self.peer, self.store)


def plan_to_bytes(plan: RecoveryPlan) -> bytes:
    """The plan as a file has it."""
    return msgspec.json.format(msgspec.json.encode(plan), indent=2) + b"\n"


def plan_from_bytes(text: bytes) -> RecoveryPlan:
    """The plan in a file.

    Raises:
        ConfigError: it is none, or a newer mosaik made it.
    """
    if len(text) > MAX_PLAN:
        raise ConfigError(f"a plan of {len(text)} bytes; the limit is {MAX_PLAN}")
    try:
        plan = msgspec.json.decode(text, type=RecoveryPlan)
    except msgspec.MsgspecError as error:
        raise ConfigError(f"this is not a plan that `mosaik recover plan` made: {error}") from error
    if plan.version != _VERSION:
        raise ConfigError(f"a plan of version {plan.version}; this mosaik knows version {_VERSION}")
    return plan


# -- planning ---------------------------------------------------------------------------------------


def make_plan(
    urls: Sequence[str],
    choose: Callable[[list[bytes]], list[bytes]] = list,
    report: ProgressCallback = ignore_progress,
    *,
    restored: bool = False,
) -> RecoveryPlan:
    """Reads all stores that are left, and says how to go on. Changes no log.

    Args:
        urls: of the stores; their nodes are stopped.
        choose: of the groups that a store holds, the one that is meant.
        report: is called with the number of entries that were read since the last call.
        restored: those on a server are of an earlier time, as their nodes say, which refuse them.

    Raises:
        ConfigError: nothing has to be recovered, or nothing can be; or the stores are not of one history.
        StorageLocked: a node runs on one of them. StorageUnavailable: one is not there, or may not be read.
    """
    found = mark_stale([survey_store(url, choose, report) for url in urls])
    _require_one_history(found)
    _require_no_way_back(found, restored=restored)
    good = [each for each in found if not each.survivor.problem]
    _require_nothing_to_mend(found, good)
    if not good:
        raise ConfigError(
            "none of these logs can go on: "
            + "; ".join(f"{each.survivor.url}: {each.survivor.problem}" for each in found)
            + ". `mosaik log verify` says more. With a backup, `mosaik log restore --new-cluster` begins "
            "anew; `mosaik log backup --salvage` makes one of what stands before the damage"
        )
    best = max(good, key=lambda each: (each.survivor.last_term, each.survivor.last_index))
    here = {each.survivor.id: each for each in good}
    counted = {
        id_ for id_, each in here.items() if not (each.survivor.suspect or each.survivor.stale)
    }
    complete = not any(each.hidden or each.survivor.no_watermark for each in good)
    voters: set[ReplicaId] = set()
    lost: set[ReplicaId] = set()
    heirs: set[ReplicaId] = set()
    for configuration in best.configurations:
        these = replica_ids(configuration.voters)
        left = len(these & counted)
        # Whatever was acknowledged is on a majority, so on one of these if no more are missing than that.
        complete &= len(these) - left <= len(these) // 2
        voters |= these
        # With one voter more, half of these were a majority.
        heirs |= replica_ids(
            each.replica
            for each in configuration.members
            if each.role is Role.LEARNER and not each.observer
        )
        lost |= these - {*here}
    heirs -= counted | voters
    survivors = [
        msgspec.structs.replace(each.survivor, voter=each.survivor.id in voters) for each in found
    ]
    return RecoveryPlan(
        version=_VERSION,
        group=best.group.hex(),
        cluster_id=best.cluster_id.hex(),
        peer=best.survivor.peer,
        store=best.survivor.store,
        chosen=best.survivor.url,
        new_store=next_store_id(
            bytes.fromhex(best.survivor.store), os.urandom(STORE_ID_SIZE)
        ).hex(),
        surviving_stores=survivors,
        lost_voters=_named(lost),
        possibly_promoted_learners=_named(heirs),
        complete=complete and not heirs,
    )


def _require_no_way_back(found: Sequence[SurveyedLog], *, restored: bool) -> None:
    """Refuses to give anything up while a majority is left, be its entries damaged here and there.

    Raises:
        ConfigError: the nodes need only be started.
    """
    able = [each for each in found if each.mendable or not each.survivor.problem]
    named = [each for each in able if each.configurations]
    if not named:
        return
    newest = max(
        named,
        key=lambda each: (each.survivor.last_term, each.survivor.last_index, each.survivor.suspect),
    )
    voters = replica_ids(newest.configurations[-1].voters)
    # A suspect end may be one that nobody else has. What is damaged before it was acknowledged.
    whole = {
        each.survivor.id: each.survivor
        for each in able
        if (each.mendable or not each.survivor.suspect)
        and not each.survivor.stale
        and not (restored and each.survivor.no_watermark)
    }
    left = [whole[each] for each in voters if each in whole]
    if len(left) <= len(voters) // 2:
        return
    further = ""
    if any(each.mendable for each in able):
        further = (
            ". They give each other back what is damaged, and so does `mosaik recover repair` while they are "
            "stopped; only if both fail, make the plan without these stores"
        )
    if any(each.no_watermark for each in left):
        further += (
            ". But if they say that their stores are of an earlier time, or lack what was acknowledged, the "
            "server was restored from a backup: stop them all again, and make the plan with --rolled-back"
        )
    elif restored:
        further += ". A node whose store was restored joins anew after `mosaik log reset`"
    raise ConfigError(
        f"{len(left)} of {len(voters)} voters are left, which is a majority: start their nodes, "
        f"and the group goes on without losing anything{further}"
    )


def _require_nothing_to_mend(found: Sequence[SurveyedLog], good: Sequence[SurveyedLog]) -> None:
    """Refuses to give up a log that others may make whole again; see `mosaik.admin.repair`.

    Raises:
        ConfigError: there is one that reaches further than all whole ones.
    """
    furthest = max((each.reach for each in good), default=Cursor())
    mendable = [each for each in found if each.mendable and each.reach > furthest]
    if mendable and len(found) > 1:
        named = ", ".join(each.survivor.url for each in mendable)
        raise ConfigError(
            f"{named} holds more than the others, and some of its entries are damaged: `mosaik recover repair` "
            "with these stores puts back what another one has. What none of them has is lost: make the plan "
            "without that store then"
        )


def _named(replicas: set[ReplicaId]) -> list[str]:
    return sorted({f"{peer[:10]}/{store[:6]}" for peer, store, _ in replicas})


def _require_one_history(found: Sequence[SurveyedLog]) -> None:
    groups = {each.group for each in found if each.group}
    histories = {each.cluster_id for each in found if each.cluster_id}
    replicas = [(each.survivor.peer, each.survivor.store) for each in found if each.survivor.store]
    if not found or len(groups) > 1:
        raise ConfigError(f"these are logs of {len(groups)} groups; name the stores of one")
    if len(histories) > 1:
        raise ConfigError(
            f"these are logs of {len(histories)} histories, which hold different commands; name the "
            "stores of the one that is to go on, and `mosaik log reset` the others"
        )
    if len({*replicas}) < len(replicas):
        raise ConfigError("two of these are one replica; name each store once, and no copies")
