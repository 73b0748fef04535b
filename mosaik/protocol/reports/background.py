"""The problems that do not mean ill health, and so do not make ``mosaik status --wait`` fail."""

from typing import Final

#: The problems that are no reason to put off a restart, which may deploy the fix. The member that has one
#: says so to its peers and operators, so a new one needs only its code here.
BACKGROUND_PROBLEMS: Final = frozenset(
    {
        # The continuous backup
        "backup_lagging",
        "backup_failing",
        "backup_gap",
        "backup_forked",
        "backup_corrupt",
        "backup_keys_differ",
        "backup_shared",
        "backup_unencrypted",
        "backup_split",
        "member_backup_problem",
        # Calls and their idempotency keys
        "call_near_limit",
        "call_failing",
        "idempotency_keys_full",
        "idempotency_keys_nearly_full",
        "idempotency_scope_full",
        "idempotency_results_dropped",
        "idempotency_results_nearly_full",
        "idempotency_keys_in_memory",
        # Limits and resources
        "quota_reached",
        "limit_nearly_reached",
        "member_near_limit",
        "memory_low",
        "disk_low",
        "member_resources_low",
        # Timers, background jobs and tasks
        "timer_failed",
        "backfill_stopped",
        "schema_work_stopped",
        "tasks_held",
        "task_paused",
        "task_suspected",
        "task_failed",
        "periodic_task_failed",
        "task_unknown",
        "task_hung",
        "task_awaits_code",
        "task_delays_node",
        "member_task_slow",
        "tasks_overdue",
        # Renewals
        "credential_expiring",
        "credential_expired",
        "certificate_expiring",
        "certificate_expired",
        "certificate_not_loaded",
        "member_needs_renewal",
        "ticket_expiring",
        # Others
        "log_time_offset",
        "code_changed",
        "ephemeral_store",
        "lease_withheld",
        "stranded_peer",
        "voters_dropped",
        "zone_holds_quorum",
    }
)
