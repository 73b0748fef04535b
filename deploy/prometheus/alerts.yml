# Alert rules for mosaik. Check changes with `promtool test rules alerts.test.yml`.
#
# Most rules use mosaik_problems, which covers all groups of a node however many there are.
groups:
  - name: mosaik
    rules:
      - alert: MosaikNoLeader
        expr: mosaik_problems{code=~"no_leader|no_quorum|majority_restarted"} > 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} knows no leader with a quorum"
          description: "Writes and strong reads fail. Start the missing voters or repair the network; `mosaik status` names them."

      - alert: MosaikNodeDown
        expr: up{job=~"mosaik.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "Start the node, or check its `[monitoring] listen` address."

      - alert: MosaikStoreFailing
        expr: mosaik_problems{code=~"disk_full|store_stalled|store_unavailable"} > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write to its store ({{ $labels.code }})"
          description: "Free some space, or check the disk or the database server. The node continues by itself."

      - alert: MosaikReplicaBroken
        expr: mosaik_problems{code=~"ended|quarantined|diverged|cluster_lost"} > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} needs an operator ({{ $labels.code }})"
          description: "This does not heal by itself. The node's dashboard and log have the remedy."

      - alert: MosaikNotBootstrapped
        expr: mosaik_problems{code=~"not_bootstrapped|awaiting_members"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is still waiting for the other nodes"
          description: "Start the other nodes, and check their key, settings and bootstrap addresses."

      - alert: MosaikSplitCluster
        expr: mosaik_problems{code="split_cluster"} > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} sees two clusters of one group"
          description: "Each accepts writes that the other never sees. Stop the clients, and follow 'Split cluster' in the runbook."

      - alert: MosaikQuorumAtRisk
        expr: mosaik_problems{code="quorum_at_risk"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "One more failure loses the quorum, as seen by {{ $labels.instance }}"
          description: "Restore or replace the missing voter before you stop another node."

      - alert: MosaikVotersDisconnected
        expr: mosaik_problems{code="voters_disconnected"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Two running voters cannot reach each other, as seen by {{ $labels.instance }}"
          description: "The group may not survive the loss of its leader. `mosaik status` names the voters and their addresses."

      - alert: MosaikGroupShrunk
        expr: mosaik_problems{code="voters_dropped"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A group on {{ $labels.instance }} has lost voters, and tolerates fewer failures"
          description: "Start the missing nodes or add new ones. `mosaik status` says how to keep the smaller group."

      - alert: MosaikMemberStranded
        expr: mosaik_problems{code=~"stranded|stranded_peer"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A node holds the log of an earlier cluster, as seen by {{ $labels.instance }}"
          description: "It cannot join until that log is discarded; see 'A member is stranded' in the runbook."

      - alert: MosaikMemberLagging
        expr: mosaik_problems{code="member_lagging"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A member is falling behind, as seen by {{ $labels.instance }}"
          description: "mosaik_member_lag_entries names it. Check its disk, its CPU and the network."

      - alert: MosaikStateBehind
        expr: mosaik_problems{code=~"state_behind|member_state_behind"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A member applies its log too slowly, as seen by {{ $labels.instance }}"
          description: "mosaik_group_apply_lag_seconds shows which member and how far. Check its CPU and whatever `apply` waits for."

      - alert: MosaikMemberUnavailable
        expr: mosaik_problems{code=~"member_unreachable|member_unhealthy|member_ticket_expired|incompatible_release"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A member is unreachable or unhealthy, as seen by {{ $labels.instance }}"
          description: "That holds back the next release. `mosaik status` names the member; start, repair or remove it."

      - alert: MosaikCallsRefused
        expr: mosaik_problems{code=~"calls_refused|code_cannot_read"} > 0
        labels:
          severity: critical
        annotations:
          summary: "A deployment makes calls fail on {{ $labels.instance }} ({{ $labels.code }})"
          description: "`mosaik status` says why. Finish the deployment and run `mosaik upgrade`, or deploy code that fits the data."

      - alert: MosaikUpgradeFailed
        expr: mosaik_problems{code=~"migration_failed|schema_failed"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A new version or schema has failed on {{ $labels.instance }}"
          description: "The old one stays in force. Deploy a fix, or correct the data and run `mosaik upgrade`."

      - alert: MosaikUpgradeStuck
        expr: mosaik_problems{code=~"calls_waiting|schemas_differ|migrating|safe_mode|code_changed"} > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A release does not come into force on {{ $labels.instance }}"
          description: "`mosaik status` says what it waits for."

      - alert: MosaikNotCatchingUp
        expr: mosaik_problems{code=~"catching_up|cannot_catch_up|awaiting_vote"} > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not catch up with its group"
          description: "Its status shows the progress. Check its link and its disk, and the leader's snapshot rate."

      - alert: MosaikNodeDegraded
        expr: mosaik_problems{code=~"suspect_tail|untrusted_store|ephemeral_store|store_outdated|store_slow|pages_not_written|unserved_logs|loop_delayed|threads_delayed|node_closed"} > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has a problem that holds up a rolling restart"
          description: "`mosaik status --wait` fails until it is solved. The node's status has the remedy."

      - alert: MosaikZoneHoldsQuorum
        expr: mosaik_problems{code="zone_holds_quorum"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The loss of one zone would stop a group on {{ $labels.instance }}"
          description: "`mosaik status` names the zone. Run members that may vote in three zones."

      - alert: MosaikMemoryLow
        expr: mosaik_problems{code="memory_low"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is running out of memory"
          description: "Give it more memory before the system kills it, or delete data; see 'Memory is low' in the runbook."

      - alert: MosaikDiskLow
        expr: mosaik_problems{code="disk_low"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is running out of disk space"
          description: "Enlarge the volume, or delete what else fills it; see 'Disk space is low' in the runbook."

      # The log grows and is pruned in turns, so this follows the trend of six hours. The second condition
      # waits for five hours of samples, and the third ends the alert once the growth has stopped.
      - alert: MosaikDiskFillingUp
        expr: |
          predict_linear(mosaik_disk_available_bytes[6h], 48 * 3600) < mosaik_disk_snapshot_bytes
            and mosaik_disk_available_bytes offset 5h
            and min_over_time(mosaik_disk_available_bytes[1h]) < min_over_time(mosaik_disk_available_bytes[1h] offset 1h)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.volume }} on {{ $labels.instance }} will be full within two days, at the rate of the last six hours"
          description: "Enlarge the volume, or delete what else fills it; see 'Disk space is low' in the runbook."

      - alert: MosaikQuotaReached
        expr: mosaik_problems{code="quota_reached"} > 0
        labels:
          severity: critical
        annotations:
          summary: "The store on {{ $labels.instance }} refuses to grow"
          description: "Delete keys, or raise the quota with `mosaik kv quota`."

      - alert: MosaikLimitNearlyReached
        expr: mosaik_problems{code="limit_nearly_reached"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has used 80% of a limit"
          description: "Its status names the limit and the remedy. Compare mosaik_limit_used with mosaik_limit_max."

      - alert: MosaikIdempotencyKeysFull
        expr: mosaik_problems{code="idempotency_keys_full"} > 0
        labels:
          severity: critical
        annotations:
          summary: "A group on {{ $labels.instance }} refuses new idempotency keys"
          description: "Raise max_idempotency_keys or shorten idempotency_period with `mosaik reconfigure`."

      - alert: MosaikIdempotencyKeysNearlyFull
        expr: mosaik_problems{code=~"idempotency_keys_nearly_full|idempotency_scope_full"} > 0
        labels:
          severity: warning
        annotations:
          summary: "A group on {{ $labels.instance }} has used 80% of its idempotency keys, or of a share of them"
          description: "Raise max_idempotency_keys or shorten idempotency_period with `mosaik reconfigure`."

      - alert: MosaikIdempotencyResults
        expr: mosaik_problems{code=~"idempotency_results_nearly_full|idempotency_results_dropped|idempotency_keys_in_memory"} > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is short of room for the results of idempotency keys"
          description: "Return smaller results, shorten idempotency_period, or give the node a durable log and a larger data volume."

      # The first metric of these two names the method. The second covers the groups without series of their own.
      - alert: MosaikCallNearLimit
        expr: mosaik_call_limit_used_ratio > 0.5 or on (job, instance) mosaik_problems{code="call_near_limit"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.method `A method` }} uses over half of a limit on {{ $labels.instance }}"
          description: "It will fail at the limit. `mosaik status` has the remedy."

      - alert: MosaikCallFailing
        expr: mosaik_call_failures > 0 or on (job, instance) mosaik_problems{code="call_failing"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.method `A method` }} keeps failing on {{ $labels.instance }}"
          description: "That node's log has the error, and `mosaik status` has the remedy."

      - alert: MosaikTimerFailing
        expr: mosaik_problems{code=~"timer_failed|backfill_stopped|schema_work_stopped"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The command of a timer keeps failing in a group on {{ $labels.instance }}"
          description: "`mosaik timer list` shows the timer, and the leader's log has the traceback."

      - alert: MosaikTasksFailed
        expr: mosaik_problems{code="task_failed"} > 0
        labels:
          severity: warning
        annotations:
          summary: "Tasks have failed and are set aside in a group on {{ $labels.instance }}"
          description: "See `mosaik task list --failed`. Remove the cause, and retry or cancel them."

      - alert: MosaikPeriodicTaskFailing
        expr: mosaik_problems{code="periodic_task_failed"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The last run of a periodic task failed in a group on {{ $labels.instance }}"
          description: "`mosaik status` names the task, and the leader's log has the traceback."

      - alert: MosaikTasksHeld
        expr: mosaik_problems{code="tasks_held"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A restored group on {{ $labels.instance }} runs no tasks"
          description: "Check `mosaik task list`, and run `mosaik task release` unless this is a copy for testing."

      - alert: MosaikTasksPilingUp
        expr: mosaik_problems{code=~"task_paused|task_unknown|task_awaits_code|task_hung|tasks_overdue"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Tasks pile up in a group on {{ $labels.instance }}"
          description: "`mosaik status` says why, and `mosaik task list` shows them."

      - alert: MosaikExpiresSoon
        expr: mosaik_problems{code=~"ticket_expiring|ticket_not_loaded|credential_expiring|certificate_expiring|certificate_not_loaded"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A ticket, credential or certificate on {{ $labels.instance }} needs renewal"
          description: "Its status says which, and by when. Check the job that renews it."

      - alert: MosaikExpired
        expr: mosaik_problems{code=~"ticket_expired|certificate_expired|credential_expired"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A ticket, credential or certificate on {{ $labels.instance }} has expired"
          description: "Its status says which. Renew it; the node needs no restart and no recovery."

      - alert: MosaikSlowLeaseHolder
        expr: max_over_time(mosaik_problems{code="lease_withheld"}[2m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} withholds the read lease of a slow member"
          description: "Its status names the member. Check that member's disk, CPU and network."

      - alert: MosaikOldKeyInUse
        expr: mosaik_problems{code="old_key_in_use"} > 0
        labels:
          severity: warning
        annotations:
          summary: "A retired key still opens a group or stream on {{ $labels.instance }}"
          description: "The node's status lists them. Finish their rotation, or close them."

      - alert: MosaikSnapshotsFailing
        expr: mosaik_problems{code=~"snapshot_failed|snapshot_stalled"} > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot take snapshots"
          description: "Its log grows until the disk is full. Check the snapshot store; the node's log has the error."

      - alert: MosaikBackupLagging
        expr: mosaik_problems{code="backup_lagging"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The backup of {{ $labels.instance }} is more than five minutes behind"
          description: "The node's status has the details and the remedy."

      - alert: MosaikBackupFailing
        expr: mosaik_problems{code=~"backup_failing|backup_keys_differ|backup_shared|backup_split"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use its backup as it should"
          description: "The node's status has the details and the remedy."

      - alert: MosaikBackupGap
        expr: mosaik_problems{code="backup_gap"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The backup of {{ $labels.instance }} has a gap"
          description: "The node's status has the details and the remedy."

      - alert: MosaikBackupStopped
        expr: mosaik_problems{code=~"backup_forked|backup_unencrypted"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has stopped its backup"
          description: "The node's status has the details and the remedy."

      - alert: MosaikBackupCorrupt
        expr: mosaik_problems{code="backup_corrupt"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The backup of {{ $labels.instance }} has failed its verification"
          description: "The node's status has the details and the remedy."

      - alert: MosaikFilesLost
        expr: mosaik_problems{code=~"files_lost|files_unchecked|snapshot_missing"} > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Files of {{ $labels.instance }} are lost or unreadable"
          description: "Do not kill the node. Its log names the files; see 'Lost files' in the runbook."

      - alert: MosaikFrequentLeaderChanges
        expr: increase(mosaik_leader_changes_total[15m]) / (mosaik_groups > 0) > 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The leader has changed over four times per group in 15 minutes, as seen by {{ $labels.instance }}"
          description: "Look for slow disks, stalled event loops and packet loss, or raise election_timeout."

      - alert: MosaikProposalsFailing
        expr: |
          sum without (outcome) (rate(mosaik_proposals_total{outcome=~"rejected|unknown"}[5m]))
            / sum without (outcome) (rate(mosaik_proposals_total[5m])) > 0.01
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 1% of the commands submitted through {{ $labels.instance }} are rejected or have an unknown outcome"
          description: "The group is overloaded or keeps losing its leader."

      - alert: MosaikSlowDisk
        expr: histogram_quantile(0.99, rate(mosaik_sync_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "1% of the writes on {{ $labels.instance }} take more than 250 ms"
          description: "Every command waits for a majority of these writes. Give the store a faster or less busy disk."

      - alert: MosaikEventLoopSlow
        expr: histogram_quantile(0.99, rate(mosaik_event_loop_delay_seconds_bucket[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The event loop of {{ $labels.instance }} is often more than 250 ms late"
          description: "Look for blocking code, such as a slow `apply`, and for a lack of CPU."

      - alert: MosaikEventLoopStalled
        expr: mosaik_problems{code="loop_stalled"} > 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "The event loop of {{ $labels.instance }} does not answer"
          description: "The node takes no part in its groups, and its other metrics are out of date. Find the blocking call, or restart it."
