# Run with `promtool test rules alerts.test.yml`. In each test the alert fires for instance a, and not
# for instance b, which is healthy or has recovered.
rule_files:
  - alerts.yml
evaluation_interval: 15s

tests:
  - name: MosaikNoLeader
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="no_quorum",severity="critical"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="no_quorum",severity="critical"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikNoLeader
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: no_quorum, severity: critical}
            exp_annotations:
              summary: "a knows no leader with a quorum"
              description: "Writes and strong reads fail. Start the missing voters or repair the network; `mosaik status` names them."

  - name: MosaikNodeDown
    interval: 15s
    input_series:
      - series: 'up{job="mosaik",instance="a"}'
        values: 0+0x100
      - series: 'up{job="mosaik",instance="b"}'
        values: 0 1+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikNodeDown
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, severity: warning}
            exp_annotations:
              summary: "a cannot be scraped"
              description: "Start the node, or check its `[monitoring] listen` address."

  - name: MosaikStoreFailing
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="disk_full",severity="critical"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="disk_full",severity="critical"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikStoreFailing
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: disk_full, severity: critical}
            exp_annotations:
              summary: "a cannot write to its store (disk_full)"
              description: "Free some space, or check the disk or the database server. The node continues by itself."

  - name: MosaikReplicaBroken
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="diverged",severity="critical"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="diverged",severity="critical"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikReplicaBroken
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: diverged, severity: critical}
            exp_annotations:
              summary: "a needs an operator (diverged)"
              description: "This does not heal by itself. The node's dashboard and log have the remedy."

  - name: MosaikNotBootstrapped
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="not_bootstrapped",severity="critical"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="not_bootstrapped",severity="critical"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikNotBootstrapped
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: not_bootstrapped, severity: warning}
            exp_annotations:
              summary: "a is still waiting for the other nodes"
              description: "Start the other nodes, and check their key, settings and bootstrap addresses."

  - name: MosaikSplitCluster
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="split_cluster",severity="critical"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="split_cluster",severity="critical"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikSplitCluster
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: split_cluster, severity: critical}
            exp_annotations:
              summary: "a sees two clusters of one group"
              description: "Each accepts writes that the other never sees. Stop the clients, and follow 'Split cluster' in the runbook."

  - name: MosaikQuorumAtRisk
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="quorum_at_risk",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="quorum_at_risk",severity="warning"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikQuorumAtRisk
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: quorum_at_risk, severity: warning}
            exp_annotations:
              summary: "One more failure loses the quorum, as seen by a"
              description: "Restore or replace the missing voter before you stop another node."

  - name: MosaikVotersDisconnected
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="voters_disconnected",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="voters_disconnected",severity="warning"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikVotersDisconnected
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: voters_disconnected, severity: warning}
            exp_annotations:
              summary: "Two running voters cannot reach each other, as seen by a"
              description: "The group may not survive the loss of its leader. `mosaik status` names the voters and their addresses."

  - name: MosaikGroupShrunk
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="voters_dropped",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="voters_dropped",severity="warning"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikGroupShrunk
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: voters_dropped, severity: warning}
            exp_annotations:
              summary: "A group on a has lost voters, and tolerates fewer failures"
              description: "Start the missing nodes or add new ones. `mosaik status` says how to keep the smaller group."

  - name: MosaikMemberStranded
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="stranded_peer",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="stranded_peer",severity="warning"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikMemberStranded
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: stranded_peer, severity: warning}
            exp_annotations:
              summary: "A node holds the log of an earlier cluster, as seen by a"
              description: "It cannot join until that log is discarded; see 'A member is stranded' in the runbook."

  - name: MosaikMemberLagging
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="member_lagging",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="member_lagging",severity="warning"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikMemberLagging
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: member_lagging, severity: warning}
            exp_annotations:
              summary: "A member is falling behind, as seen by a"
              description: "mosaik_member_lag_entries names it. Check its disk, its CPU and the network."

  - name: MosaikStateBehind
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="state_behind",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="state_behind",severity="warning"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikStateBehind
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: state_behind, severity: warning}
            exp_annotations:
              summary: "A member applies its log too slowly, as seen by a"
              description: "mosaik_group_apply_lag_seconds shows which member and how far. Check its CPU and whatever `apply` waits for."

  - name: MosaikMemberUnavailable
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="member_unreachable",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="member_unreachable",severity="warning"}'
        values: 0+0x78 1+0x21
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikMemberUnavailable
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: member_unreachable, severity: warning}
            exp_annotations:
              summary: "A member is unreachable or unhealthy, as seen by a"
              description: "That holds back the next release. `mosaik status` names the member; start, repair or remove it."

  - name: MosaikCallsRefused
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="calls_refused",severity="critical"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="calls_refused",severity="critical"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikCallsRefused
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: calls_refused, severity: critical}
            exp_annotations:
              summary: "A deployment makes calls fail on a (calls_refused)"
              description: "`mosaik status` says why. Finish the deployment and run `mosaik upgrade`, or deploy code that fits the data."

  - name: MosaikUpgradeFailed
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="migration_failed",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="migration_failed",severity="warning"}'
        values: 0+0x78 1+0x21
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikUpgradeFailed
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: migration_failed, severity: warning}
            exp_annotations:
              summary: "A new version or schema has failed on a"
              description: "The old one stays in force. Deploy a fix, or correct the data and run `mosaik upgrade`."

  - name: MosaikUpgradeStuck
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="schemas_differ",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="schemas_differ",severity="warning"}'
        values: 0+0x78 1+0x21
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikUpgradeStuck
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: schemas_differ, severity: warning}
            exp_annotations:
              summary: "A release does not come into force on a"
              description: "`mosaik status` says what it waits for."

  - name: MosaikNotCatchingUp
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="catching_up",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="catching_up",severity="warning"}'
        values: 0+0x78 1+0x21
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikNotCatchingUp
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: catching_up, severity: warning}
            exp_annotations:
              summary: "a does not catch up with its group"
              description: "Its status shows the progress. Check its link and its disk, and the leader's snapshot rate."

  - name: MosaikNodeDegraded
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="suspect_tail",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="suspect_tail",severity="warning"}'
        values: 0+0x78 1+0x21
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikNodeDegraded
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: suspect_tail, severity: warning}
            exp_annotations:
              summary: "a has a problem that holds up a rolling restart"
              description: "`mosaik status --wait` fails until it is solved. The node's status has the remedy."

  - name: MosaikZoneHoldsQuorum
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="zone_holds_quorum",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="zone_holds_quorum",severity="warning"}'
        values: 0+0x78 1+0x21
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikZoneHoldsQuorum
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: zone_holds_quorum, severity: warning}
            exp_annotations:
              summary: "The loss of one zone would stop a group on a"
              description: "`mosaik status` names the zone. Run members that may vote in three zones."

  - name: MosaikMemoryLow
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="memory_low",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="memory_low",severity="warning"}'
        values: 0+0x38 1 1 1
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikMemoryLow
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: memory_low, severity: warning}
            exp_annotations:
              summary: "a is running out of memory"
              description: "Give it more memory before the system kills it, or delete data; see 'Memory is low' in the runbook."

  - name: MosaikDiskLow
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="disk_low",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="disk_low",severity="warning"}'
        values: 0+0x38 1 1 1
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikDiskLow
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: disk_low, severity: warning}
            exp_annotations:
              summary: "a is running out of disk space"
              description: "Enlarge the volume, or delete what else fills it; see 'Disk space is low' in the runbook."

  - name: MosaikDiskFillingUp
    interval: 5m
    input_series:
      # Full in 34 hours, while 80% are still free.
      - series: 'mosaik_disk_available_bytes{job="mosaik",instance="a",volume="/data"}'
        values: 10000-20x100
      - series: 'mosaik_disk_snapshot_bytes{job="mosaik",instance="a",volume="/data"}'
        values: 0+0x100
      # Full in 75 hours, but without room for a snapshot in 42.
      - series: 'mosaik_disk_available_bytes{job="mosaik",instance="b",volume="/data"}'
        values: 10000-10x100
      - series: 'mosaik_disk_snapshot_bytes{job="mosaik",instance="b",volume="/data"}'
        values: 4000+0x100
      # The same without a snapshot.
      - series: 'mosaik_disk_available_bytes{job="mosaik",instance="c",volume="/data"}'
        values: 10000-10x100
      - series: 'mosaik_disk_snapshot_bytes{job="mosaik",instance="c",volume="/data"}'
        values: 0+0x100
      # A log that is pruned every hour.
      - series: 'mosaik_disk_available_bytes{job="mosaik",instance="d",volume="/data"}'
        values: "3000-50x11 3000-50x11 3000-50x11 3000-50x11 3000-50x11 3000-50x11 3000-50x11 3000-50x11 3000-50x11"
      - series: 'mosaik_disk_snapshot_bytes{job="mosaik",instance="d",volume="/data"}'
        values: 500+0x100
      # One large import, three hours ago.
      - series: 'mosaik_disk_available_bytes{job="mosaik",instance="e",volume="/data"}'
        values: 10000+0x59 4000+0x40
      - series: 'mosaik_disk_snapshot_bytes{job="mosaik",instance="e",volume="/data"}'
        values: 0+0x100
      # A new node that has grown for two hours.
      - series: 'mosaik_disk_available_bytes{job="mosaik",instance="f",volume="/data"}'
        values: _x72 10000-100x28
      - series: 'mosaik_disk_snapshot_bytes{job="mosaik",instance="f",volume="/data"}'
        values: 0+0x100
    alert_rule_test:
      - eval_time: 8h
        alertname: MosaikDiskFillingUp
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, volume: /data, severity: warning}
            exp_annotations:
              summary: "/data on a will be full within two days, at the rate of the last six hours"
              description: "Enlarge the volume, or delete what else fills it; see 'Disk space is low' in the runbook."
          - exp_labels: {job: mosaik, instance: b, volume: /data, severity: warning}
            exp_annotations:
              summary: "/data on b will be full within two days, at the rate of the last six hours"
              description: "Enlarge the volume, or delete what else fills it; see 'Disk space is low' in the runbook."

  - name: MosaikQuotaReached
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="quota_reached",severity="critical"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="quota_reached",severity="critical"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikQuotaReached
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: quota_reached, severity: critical}
            exp_annotations:
              summary: "The store on a refuses to grow"
              description: "Delete keys, or raise the quota with `mosaik kv quota`."

  - name: MosaikLimitNearlyReached
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="limit_nearly_reached",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="limit_nearly_reached",severity="warning"}'
        values: 0+0x30 1+0x70
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikLimitNearlyReached
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: limit_nearly_reached, severity: warning}
            exp_annotations:
              summary: "a has used 80% of a limit"
              description: "Its status names the limit and the remedy. Compare mosaik_limit_used with mosaik_limit_max."

  - name: MosaikIdempotencyKeysFull
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="idempotency_keys_full",severity="critical"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="idempotency_keys_full",severity="critical"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikIdempotencyKeysFull
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: idempotency_keys_full, severity: critical}
            exp_annotations:
              summary: "A group on a refuses new idempotency keys"
              description: "Raise max_idempotency_keys or shorten idempotency_period with `mosaik reconfigure`."

  - name: MosaikIdempotencyKeysNearlyFull
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="idempotency_keys_nearly_full",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="idempotency_keys_nearly_full",severity="warning"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikIdempotencyKeysNearlyFull
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: idempotency_keys_nearly_full, severity: warning}
            exp_annotations:
              summary: "A group on a has used 80% of its idempotency keys, or of a share of them"
              description: "Raise max_idempotency_keys or shorten idempotency_period with `mosaik reconfigure`."

  - name: MosaikIdempotencyResults
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="idempotency_results_nearly_full",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="idempotency_results_dropped",severity="warning"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikIdempotencyResults
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: idempotency_results_nearly_full, severity: warning}
            exp_annotations:
              summary: "a is short of room for the results of idempotency keys"
              description: "Return smaller results, shorten idempotency_period, or give the node a durable log and a larger data volume."

  - name: MosaikCallNearLimit
    interval: 15s
    input_series:
      - series: 'mosaik_call_limit_used_ratio{job="mosaik",instance="a",group="g",kind="query",method="total",limit="time"}'
        values: 0.7+0x100
      - series: 'mosaik_problems{job="mosaik",instance="a",code="call_near_limit",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="call_near_limit",severity="warning"}'
        values: 1 0+0x99
      # The group on c has no series of its own.
      - series: 'mosaik_problems{job="mosaik",instance="c",code="call_near_limit",severity="warning"}'
        values: 1+0x100
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikCallNearLimit
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, group: g, kind: query, method: total, limit: time, severity: warning}
            exp_annotations:
              summary: "total uses over half of a limit on a"
              description: "It will fail at the limit. `mosaik status` has the remedy."
          - exp_labels: {job: mosaik, instance: c, code: call_near_limit, severity: warning}
            exp_annotations:
              summary: "A method uses over half of a limit on c"
              description: "It will fail at the limit. `mosaik status` has the remedy."

  - name: MosaikCallFailing
    interval: 15s
    input_series:
      - series: 'mosaik_call_failures{job="mosaik",instance="a",group="g",kind="query",method="total"}'
        values: 3+0x100
      - series: 'mosaik_problems{job="mosaik",instance="a",code="call_failing",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="call_failing",severity="warning"}'
        values: 1 0+0x99
      # The group on c has no series of its own.
      - series: 'mosaik_problems{job="mosaik",instance="c",code="call_failing",severity="warning"}'
        values: 1+0x100
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikCallFailing
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, group: g, kind: query, method: total, severity: warning}
            exp_annotations:
              summary: "total keeps failing on a"
              description: "That node's log has the error, and `mosaik status` has the remedy."
          - exp_labels: {job: mosaik, instance: c, code: call_failing, severity: warning}
            exp_annotations:
              summary: "A method keeps failing on c"
              description: "That node's log has the error, and `mosaik status` has the remedy."

  - name: MosaikTimerFailing
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="timer_failed",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="timer_failed",severity="warning"}'
        values: 0+0x38 1 1 0+0x59
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikTimerFailing
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: timer_failed, severity: warning}
            exp_annotations:
              summary: "The command of a timer keeps failing in a group on a"
              description: "`mosaik timer list` shows the timer, and the leader's log has the traceback."

  - name: MosaikTasksFailed
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="task_failed",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="task_failed",severity="warning"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikTasksFailed
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: task_failed, severity: warning}
            exp_annotations:
              summary: "Tasks have failed and are set aside in a group on a"
              description: "See `mosaik task list --failed`. Remove the cause, and retry or cancel them."

  - name: MosaikPeriodicTaskFailing
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="periodic_task_failed",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="periodic_task_failed",severity="warning"}'
        values: 0+0x38 1 1 0+0x59
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikPeriodicTaskFailing
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: periodic_task_failed, severity: warning}
            exp_annotations:
              summary: "The last run of a periodic task failed in a group on a"
              description: "`mosaik status` names the task, and the leader's log has the traceback."

  - name: MosaikTasksHeld
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="tasks_held",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="tasks_held",severity="warning"}'
        values: 0+0x38 1 1 0+0x59
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikTasksHeld
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: tasks_held, severity: warning}
            exp_annotations:
              summary: "A restored group on a runs no tasks"
              description: "Check `mosaik task list`, and run `mosaik task release` unless this is a copy for testing."

  - name: MosaikTasksPilingUp
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="task_unknown",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="task_unknown",severity="warning"}'
        values: 0+0x38 1 1 0+0x59
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikTasksPilingUp
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: task_unknown, severity: warning}
            exp_annotations:
              summary: "Tasks pile up in a group on a"
              description: "`mosaik status` says why, and `mosaik task list` shows them."

  - name: MosaikExpiresSoon
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="ticket_expiring",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="ticket_expiring",severity="warning"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikExpiresSoon
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: ticket_expiring, severity: warning}
            exp_annotations:
              summary: "A ticket, credential or certificate on a needs renewal"
              description: "Its status says which, and by when. Check the job that renews it."

  - name: MosaikExpired
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="ticket_expired",severity="critical"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="ticket_expired",severity="critical"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikExpired
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: ticket_expired, severity: critical}
            exp_annotations:
              summary: "A ticket, credential or certificate on a has expired"
              description: "Its status says which. Renew it; the node needs no restart and no recovery."

  - name: MosaikSlowLeaseHolder
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="lease_withheld",severity="warning"}'
        values: 1+0x60 0 1+0x40
      - series: 'mosaik_problems{job="mosaik",instance="b",code="lease_withheld",severity="warning"}'
        values: 0+0x70 1+0x4 0+0x25
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikSlowLeaseHolder
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: lease_withheld, severity: warning}
            exp_annotations:
              summary: "a withholds the read lease of a slow member"
              description: "Its status names the member. Check that member's disk, CPU and network."

  - name: MosaikOldKeyInUse
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="old_key_in_use",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="old_key_in_use",severity="warning"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 10m
        alertname: MosaikOldKeyInUse
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: old_key_in_use, severity: warning}
            exp_annotations:
              summary: "A retired key still opens a group or stream on a"
              description: "The node's status lists them. Finish their rotation, or close them."

  - name: MosaikSnapshotsFailing
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="snapshot_failed",severity="warning"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="snapshot_failed",severity="warning"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikSnapshotsFailing
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: snapshot_failed, severity: warning}
            exp_annotations:
              summary: "a cannot take snapshots"
              description: "Its log grows until the disk is full. Check the snapshot store; the node's log has the error."

  - name: MosaikBackupLagging
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="backup_lagging",severity="warning"}'
        values: 1+0x60
      - series: 'mosaik_problems{job="mosaik",instance="b",code="backup_lagging",severity="warning"}'
        values: 1 0+0x59
    alert_rule_test:
      - eval_time: 12m
        alertname: MosaikBackupLagging
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: backup_lagging, severity: critical}
            exp_annotations:
              summary: "The backup of a is more than five minutes behind"
              description: "The node's status has the details and the remedy."

  - name: MosaikBackupFailing
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="backup_failing",severity="warning"}'
        values: 1+0x60
      - series: 'mosaik_problems{job="mosaik",instance="b",code="backup_failing",severity="warning"}'
        values: 1 0+0x59
    alert_rule_test:
      - eval_time: 12m
        alertname: MosaikBackupFailing
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: backup_failing, severity: warning}
            exp_annotations:
              summary: "a cannot use its backup as it should"
              description: "The node's status has the details and the remedy."

  - name: MosaikBackupGap
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="backup_gap",severity="warning"}'
        values: 1+0x60
      - series: 'mosaik_problems{job="mosaik",instance="b",code="backup_gap",severity="warning"}'
        values: 1 0+0x59
    alert_rule_test:
      - eval_time: 12m
        alertname: MosaikBackupGap
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: backup_gap, severity: warning}
            exp_annotations:
              summary: "The backup of a has a gap"
              description: "The node's status has the details and the remedy."

  - name: MosaikBackupStopped
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="backup_forked",severity="critical"}'
        values: 1+0x60
      - series: 'mosaik_problems{job="mosaik",instance="b",code="backup_forked",severity="critical"}'
        values: 1 0+0x59
    alert_rule_test:
      - eval_time: 12m
        alertname: MosaikBackupStopped
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: backup_forked, severity: critical}
            exp_annotations:
              summary: "a has stopped its backup"
              description: "The node's status has the details and the remedy."

  - name: MosaikBackupCorrupt
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="backup_corrupt",severity="warning"}'
        values: 1+0x60
      - series: 'mosaik_problems{job="mosaik",instance="b",code="backup_corrupt",severity="warning"}'
        values: 1 0+0x59
    alert_rule_test:
      - eval_time: 12m
        alertname: MosaikBackupCorrupt
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: backup_corrupt, severity: critical}
            exp_annotations:
              summary: "The backup of a has failed its verification"
              description: "The node's status has the details and the remedy."

  - name: MosaikFilesLost
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="files_lost",severity="warning"}'
        values: 1+0x40
      - series: 'mosaik_problems{job="mosaik",instance="b",code="files_unchecked",severity="warning"}'
        values: 1 0+0x39
    alert_rule_test:
      - eval_time: 3m
        alertname: MosaikFilesLost
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: files_lost, severity: critical}
            exp_annotations:
              summary: "Files of a are lost or unreadable"
              description: "Do not kill the node. Its log names the files; see 'Lost files' in the runbook."

  - name: MosaikFrequentLeaderChanges
    interval: 15s
    input_series:
      - series: 'mosaik_leader_changes_total{job="mosaik",instance="a"}'
        values: 0+5x100
      - series: 'mosaik_groups{job="mosaik",instance="a"}'
        values: 1+0x100
      - series: 'mosaik_leader_changes_total{job="mosaik",instance="b"}'
        values: 0+5x100
      - series: 'mosaik_groups{job="mosaik",instance="b"}'
        values: 1000+0x100
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikFrequentLeaderChanges
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, severity: warning}
            exp_annotations:
              summary: "The leader has changed over four times per group in 15 minutes, as seen by a"
              description: "Look for slow disks, stalled event loops and packet loss, or raise election_timeout."

  - name: MosaikProposalsFailing
    interval: 15s
    input_series:
      - series: 'mosaik_proposals_total{job="mosaik",instance="a",outcome="applied"}'
        values: 0+1000x100
      - series: 'mosaik_proposals_total{job="mosaik",instance="a",outcome="unknown"}'
        values: 0+50x100
      - series: 'mosaik_proposals_total{job="mosaik",instance="b",outcome="applied"}'
        values: 0+1000x100
      - series: 'mosaik_proposals_total{job="mosaik",instance="b",outcome="refused"}'
        values: 0+500x100
      - series: 'mosaik_proposals_total{job="mosaik",instance="b",outcome="unknown"}'
        values: 0+1x100
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikProposalsFailing
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, severity: warning}
            exp_annotations:
              summary: "More than 1% of the commands submitted through a are rejected or have an unknown outcome"
              description: "The group is overloaded or keeps losing its leader."

  - name: MosaikSlowDisk
    interval: 15s
    input_series:
      - series: 'mosaik_sync_duration_seconds_bucket{job="mosaik",instance="a",le="0.01"}'
        values: 0+0x100
      - series: 'mosaik_sync_duration_seconds_bucket{job="mosaik",instance="a",le="1.0"}'
        values: 0+10x100
      - series: 'mosaik_sync_duration_seconds_bucket{job="mosaik",instance="a",le="+Inf"}'
        values: 0+10x100
      - series: 'mosaik_sync_duration_seconds_bucket{job="mosaik",instance="b",le="0.01"}'
        values: 0+10x100
      - series: 'mosaik_sync_duration_seconds_bucket{job="mosaik",instance="b",le="1.0"}'
        values: 0+10x100
      - series: 'mosaik_sync_duration_seconds_bucket{job="mosaik",instance="b",le="+Inf"}'
        values: 0+10x100
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikSlowDisk
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, severity: warning}
            exp_annotations:
              summary: "1% of the writes on a take more than 250 ms"
              description: "Every command waits for a majority of these writes. Give the store a faster or less busy disk."

  - name: MosaikEventLoopSlow
    interval: 15s
    input_series:
      - series: 'mosaik_event_loop_delay_seconds_bucket{job="mosaik",instance="a",le="0.01"}'
        values: 0+0x100
      - series: 'mosaik_event_loop_delay_seconds_bucket{job="mosaik",instance="a",le="1.0"}'
        values: 0+10x100
      - series: 'mosaik_event_loop_delay_seconds_bucket{job="mosaik",instance="a",le="+Inf"}'
        values: 0+10x100
      - series: 'mosaik_event_loop_delay_seconds_bucket{job="mosaik",instance="b",le="0.01"}'
        values: 0+10x100
      - series: 'mosaik_event_loop_delay_seconds_bucket{job="mosaik",instance="b",le="1.0"}'
        values: 0+10x100
      - series: 'mosaik_event_loop_delay_seconds_bucket{job="mosaik",instance="b",le="+Inf"}'
        values: 0+10x100
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikEventLoopSlow
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, severity: warning}
            exp_annotations:
              summary: "The event loop of a is often more than 250 ms late"
              description: "Look for blocking code, such as a slow `apply`, and for a lack of CPU."

  - name: MosaikEventLoopStalled
    interval: 15s
    input_series:
      - series: 'mosaik_problems{job="mosaik",instance="a",code="loop_stalled",severity="critical"}'
        values: 1+0x100
      - series: 'mosaik_problems{job="mosaik",instance="b",code="loop_stalled",severity="critical"}'
        values: 1 0+0x99
    alert_rule_test:
      - eval_time: 20m
        alertname: MosaikEventLoopStalled
        exp_alerts:
          - exp_labels: {job: mosaik, instance: a, code: loop_stalled, severity: critical}
            exp_annotations:
              summary: "The event loop of a does not answer"
              description: "The node takes no part in its groups, and its other metrics are out of date. Find the blocking call, or restart it."
