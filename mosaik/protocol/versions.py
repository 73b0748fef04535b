"""The versions of mosaik's protocol. One such number says what a member, client or operator understands.

Versions
--------
8. The receiver of a problem judges by its code whether it means ill health; see `BACKGROUND_IN_8`. Clients
   and operators state no version. mosaik 0.13 also states 8, and is refused; see
   `mosaik.primitives.old_release`.
9. The sender of a problem states whether it means ill health, in `StatusReply.notices` and
   `Problem.is_background`. Clients and operators state their version in `Hello`, and a member tells an
   operator its own in `Greeting`. A schema may have an index on a nested field or on the items of a list or
   set, which 8 cannot decode. The log and the snapshots have nothing else that 8 cannot read.
10. The spec of a plain `StateMachine` may say that `Table.delete_range` without a bound removes no row; see
    `MachineSpec.guards_ranges`. 9 would remove all rows, and stops at such a spec. A schema may have
    an index with a descending field, or one that holds None, which 9 cannot decode. A correction may be one
    step of a bulk correction, which 9 can apply, but cannot run as the leader.

Negotiation
-----------
Two members state the ranges that they speak, and use the highest version in common
(`Bond.protocol_version`). Handshake frames only ever gain fields at their end, which older code skips, so any
two ends can read each other's versions.

A message may gain a field that older code can skip without harm. Any other change, such as a new message or
a new meaning of a field, needs a new version in the list above, and the code asks the peer's version wherever
that message differs. A new form of log entry also waits until the whole group speaks its version; see
`mosaik.replica.apply.versions.protocol`. ``docs/how-to/upgrade-mosaik.md`` has the rules.
"""

from typing import Annotated, Final, NamedTuple

from msgspec import Meta

ProtocolVersion = Annotated[int, Meta(ge=1, le=65535)]


class VersionRange(NamedTuple):
    """The versions that a node speaks, from ``lowest`` to ``highest`` inclusive."""

    lowest: ProtocolVersion
    highest: ProtocolVersion

    def highest_common(self, other: VersionRange) -> int | None:
        version = min(self.highest, other.highest)
        return version if version >= max(self.lowest, other.lowest) else None

    def __str__(self) -> str:
        return f"{self.lowest} to {self.highest}"


#: The range of this release.
SUPPORTED: Final = VersionRange(8, 10)
#: The version of a client, an operator or a greeting member that states none.
UNSTATED: Final = 8
#: The first version in which the sender of a problem states whether it means ill health.
STATES_HEALTH: Final = 9
#: The first version whose schemas can have an index on a nested field, or on the items of a list or set.
INDEXES_PATHS: Final = 9
#: The first version that can apply the entries after a spec that `guards_ranges`.
GUARDS_RANGES: Final = 10
#: The first version whose schemas can have an index with a descending field, or one that holds None.
ORDERS_INDEXES: Final = 10
#: The first version whose leader can run a step of a bulk correction.
CORRECTS_IN_STEPS: Final = 10

#: The problems that version 8 does not take for ill health. Never add to them.
BACKGROUND_IN_8: Final = frozenset(
    """
    backfill_stopped backup_corrupt backup_failing backup_forked backup_gap backup_keys_differ
    backup_lagging backup_shared backup_split backup_unencrypted call_failing call_near_limit
    certificate_expired certificate_expiring certificate_not_loaded code_changed credential_expired
    credential_expiring disk_low ephemeral_store idempotency_keys_full idempotency_keys_in_memory
    idempotency_keys_nearly_full idempotency_results_dropped idempotency_results_nearly_full
    idempotency_scope_full lease_withheld limit_nearly_reached log_time_offset member_backup_problem
    member_near_limit member_needs_renewal member_resources_low member_task_slow memory_low
    periodic_task_failed quota_reached schema_work_stopped stranded_peer task_awaits_code
    task_delays_node task_failed task_hung task_paused task_suspected task_unknown tasks_held
    tasks_overdue ticket_expiring timer_failed voters_dropped zone_holds_quorum
    """.split()  # noqa: SIM905
)
