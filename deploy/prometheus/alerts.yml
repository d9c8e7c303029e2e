# Alerts for Quorate. docs/operations/runbook.md has an entry for each, and *.test.yml a test.
#
# A cluster is the targets with the same labels `job` and `cluster`; one of them is enough, and the
# name of the job contains "quorate". Severity `critical` is meant to page, `warning` to open a ticket.
# Put the address of your copy of the repository before each `runbook_url`.

groups:
  - name: quorate-availability
    rules:
      - alert: QuorateClusterDown
        expr: max by (job, cluster) (up{job=~".*quorate.*"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'No node of {{ or $labels.cluster $labels.job }} answers scrapes.'
          runbook_url: docs/operations/runbook.md#quorateclusterdown

      # Without any node that answers, there is no series and QuorateClusterDown fires. If only the
      # leader's scrape fails, its followers still know it, and QuorateNodeDown fires.
      - alert: QuorateNoLeader
        expr: |
          max by (job, cluster) (quorate_raft_role{role="leader"}) == 0
          unless on (job, cluster) quorate_health_check_state{check="leader", state="passing"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has no leader.'
          runbook_url: docs/operations/runbook.md#quoratenoleader

      # The range bridges the elections between leaders that fail in the same way.
      - alert: QuorateNoCommits
        expr: max by (job, cluster) (max_over_time(quorate_raft_cannot_commit[1m])) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has a leader, but commits nothing.'
          runbook_url: docs/operations/runbook.md#quoratenocommits

      - alert: QuorateApplyFailed
        expr: quorate_apply_failed_index > 0
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} cannot apply entry {{ $value | printf "%.0f" }}: {{ $labels.work }} panicked.'
          runbook_url: docs/operations/runbook.md#quorateapplyfailed

      - alert: QuorateTargetsVanished
        expr: |
          (
            group by (job, cluster) (max_over_time(up{job=~".*quorate.*"}[1d]))
            unless group by (job, cluster) (up{job=~".*quorate.*"})
          )
          or absent_over_time(up{job=~".*quorate.*"}[1d])
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: 'Prometheus has no targets for {{ or $labels.cluster $labels.job "any Quorate cluster" }}.'
          runbook_url: docs/operations/runbook.md#quoratetargetsvanished

      - alert: QuorateNodeDown
        expr: |
          up{job=~".*quorate.*"} == 0
          and on (job, cluster) up{job=~".*quorate.*"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} does not answer scrapes.'
          runbook_url: docs/operations/runbook.md#quoratenodedown

      - alert: QuorateLinkFailing
        expr: max by (job, cluster) (quorate_problems{code="link_failing", severity="warning"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has {{ $value }} pairs of nodes that cannot reach each other; `quorate status` names them.'
          runbook_url: docs/operations/runbook.md#quoratelinkfailing

      - alert: QuorateMemberNotScraped
        expr: |
          max by (job, cluster) (sum without (state) (quorate_cluster_members{state=~"voter|learner"}))
          > count by (job, cluster) (up{job=~".*quorate.*"})
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has {{ $value }} members, and Prometheus has fewer targets.'
          runbook_url: docs/operations/runbook.md#quoratemembernotscraped

      - alert: QuorateNodeNotReady
        expr: |
          quorate_health_probe_ok{probe="readiness"} == 0
          and on (job, cluster) quorate_raft_role{role="leader"} == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} is not ready.'
          runbook_url: docs/operations/runbook.md#quoratenodenotready

      - alert: QuorateNodeRestarting
        expr: changes(process_start_time_seconds{job=~".*quorate.*"}[30m]) > 3
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has restarted {{ $value }} times in 30 minutes.'
          runbook_url: docs/operations/runbook.md#quoratenoderestarting

      - alert: QuorateFrequentElections
        expr: sum by (job, cluster) (increase(quorate_raft_elections_total{reason!="transfer"}[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} had more than 5 unplanned elections in 15 minutes.'
          runbook_url: docs/operations/runbook.md#quoratefrequentelections

      - alert: QuorateSeveralLeaders
        expr: sum by (job, cluster) (quorate_raft_role{role="leader"}) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has {{ $value }} leaders; its targets belong to different clusters.'
          runbook_url: docs/operations/runbook.md#quorateseveralleaders

      - alert: QuorateOverloaded
        expr: sum without (class, reason) (rate(quorate_overload_refused_total[2m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} rejects calls because of overload.'
          runbook_url: docs/operations/runbook.md#quorateoverloaded

      - alert: QuorateInternalErrors
        expr: sum without (service, method, code) (rate(quorate_grpc_requests_total{code=~"INTERNAL|DATA_LOSS"}[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} fails requests with internal errors.'
          runbook_url: docs/operations/runbook.md#quorateinternalerrors

  - name: quorate-storage
    rules:
      - alert: QuorateDiskFull
        expr: quorate_disk_short == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} has too little disk space; the cluster rejects writes that need space.'
          runbook_url: docs/operations/runbook.md#quoratediskfull

      - alert: QuorateDiskRejectsEvents
        expr: quorate_disk_rejects_events == 1 unless quorate_disk_short == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'The disk of {{ $labels.instance }} is too full for events; the cluster rejects appends.'
          runbook_url: docs/operations/runbook.md#quoratediskrejectsevents

      # A trend needs an hour of samples.
      - alert: QuorateDiskFillingUp
        expr: |
          (
            quorate_disk_free_bytes < quorate_disk_events_min_free_bytes + quorate_disk_min_free_bytes
            or quorate_disk_free_bytes < 2 * quorate_disk_min_free_bytes
            or (
              predict_linear(quorate_disk_free_bytes[6h], 24 * 3600) < quorate_disk_min_free_bytes
              and quorate_disk_free_bytes offset 1h
            )
          )
          unless (quorate_disk_short == 1 or quorate_disk_rejects_events == 1)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: 'The disk of {{ $labels.instance }} is nearly full, or will be within a day.'
          runbook_url: docs/operations/runbook.md#quoratediskfillingup

      - alert: QuorateStateTooLarge
        expr: quorate_state_bytes / (quorate_state_replaceable_bytes > 0) > 0.8
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: 'The state of {{ $labels.instance }} has {{ $value | humanizePercentage }} of the size that a successor could receive.'
          runbook_url: docs/operations/runbook.md#quoratestatetoolarge

      - alert: QuorateIndexFull
        expr: quorate_index_bytes / (quorate_index_limit_bytes > 0) >= 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'The index of {{ $labels.instance }} is full; it rejects new keys.'
          runbook_url: docs/operations/runbook.md#quorateindexfull

      - alert: QuorateIndexNearlyFull
        expr: quorate_index_bytes / (quorate_index_limit_bytes > 0) > 0.8 < 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'The index of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its limit.'
          runbook_url: docs/operations/runbook.md#quorateindexnearlyfull

      - alert: QuorateSlowDisk
        expr: histogram_quantile(0.99, rate(quorate_wal_fsync_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '1 % of the fsyncs of {{ $labels.instance }} take over {{ $value | humanizeDuration }}.'
          runbook_url: docs/operations/runbook.md#quorateslowdisk

      - alert: QuorateStateDiffers
        expr: quorate_scrub_state_differs == 1
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: 'The state of {{ $labels.instance }} differs from that of the others.'
          runbook_url: docs/operations/runbook.md#quoratestatediffers

      - alert: QuorateRowsSaved
        expr: quorate_scrub_saved_files > 0
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} was outvoted, and has saved the rows that differed.'
          runbook_url: docs/operations/runbook.md#quoraterowssaved

      - alert: QuorateDataLost
        expr: max by (job, cluster) (quorate_repair_lost_ranges) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has damaged rows of which no member has a copy.'
          runbook_url: docs/operations/runbook.md#quoratedatalost

      - alert: QuorateRepairStalled
        expr: quorate_repair_active == 1 unless quorate_repair_lost_ranges > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has been repairing its data for 30 minutes.'
          runbook_url: docs/operations/runbook.md#quoraterepairstalled

      - alert: QuorateRepeatedRepairs
        expr: quorate_repairs_recent >= 3
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has needed {{ $value }} repairs in 7 days; replace its disk.'
          runbook_url: docs/operations/runbook.md#quoraterepeatedrepairs

      - alert: QuorateScrubOverdue
        expr: |
          changes(quorate_scrub_verdicts_total[3d]) == 0
          and quorate_scrub_verdicts_total
          and quorate_scrub_verdicts_total offset 3d
          and on (job, cluster, instance) quorate_cluster_members{state="voter"} > 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: 'No scrub has checked {{ $labels.instance }} for 3 days.'
          runbook_url: docs/operations/runbook.md#quoratescruboverdue

      # The range keeps the time of a node that has since restarted or left. A new cluster gets 26 hours.
      - alert: QuorateBackupOverdue
        expr: |
          time() - max by (job, cluster) (max_over_time(quorate_backup_sent_timestamp_seconds[26h])) > 26 * 3600
          and on (job, cluster) max_over_time(quorate_backup_sent_timestamp_seconds[1d] offset 26h)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'No node of {{ or $labels.cluster $labels.job }} has sent a backup for 26 hours.'
          runbook_url: docs/operations/runbook.md#quoratebackupoverdue

      - alert: QuorateArchiveLagging
        expr: min by (job, cluster) (quorate_archive_lag_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'An archive of {{ or $labels.cluster $labels.job }} lacks the changes of the last {{ $value | humanizeDuration }}.'
          runbook_url: docs/operations/runbook.md#quoratearchivelagging

      - alert: QuorateArchiveGap
        expr: min by (job, cluster) (quorate_problems{code="archive_gap", severity="warning"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: 'No member of {{ or $labels.cluster $labels.job }} has the entries that an archive needs next.'
          runbook_url: docs/operations/runbook.md#quoratearchivegap

      - alert: QuorateRestoreHold
        expr: min by (job, cluster) (quorate_problems{code="restore_hold", severity="warning"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} was restored, and deletes nothing by age until that is released.'
          runbook_url: docs/operations/runbook.md#quoraterestorehold

  - name: quorate-configuration
    rules:
      - alert: QuorateCertificateExpiresSoon
        expr: (quorate_tls_expiry_timestamp_seconds - time()) < 14 * 86400 >= 2 * 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'The {{ $labels.file }} of the {{ $labels.listener }} listener of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.'
          runbook_url: docs/operations/runbook.md#quoratecertificateexpiressoon

      - alert: QuorateCertificateExpiring
        expr: (quorate_tls_expiry_timestamp_seconds - time()) < 2 * 86400
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: 'The {{ $labels.file }} of the {{ $labels.listener }} listener of {{ $labels.instance }} expires within 2 days, or has expired.'
          runbook_url: docs/operations/runbook.md#quoratecertificateexpiring

      - alert: QuorateIssuerFailing
        expr: max by (job, cluster) (quorate_issuers_failing) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} cannot fetch the keys of {{ $value }} of its issuers.'
          runbook_url: docs/operations/runbook.md#quorateissuerfailing

      - alert: QuorateSettingsInvalid
        expr: quorate_settings_rejected == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The settings file of {{ $labels.instance }} is invalid; the node would not start with it.'
          runbook_url: docs/operations/runbook.md#quoratesettingsinvalid

      - alert: QuorateMixedVersions
        expr: count by (job, cluster) (group by (job, cluster, version) (quorate_build_info)) > 1
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: 'The nodes of {{ or $labels.cluster $labels.job }} run {{ $value }} versions.'
          runbook_url: docs/operations/runbook.md#quoratemixedversions

      - alert: QuorateCannotStore
        expr: quorate_cannot_store == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} cannot store; its next write or start would fail.'
          runbook_url: docs/operations/runbook.md#quoratecannotstore

      - alert: QuorateClockJump
        expr: max by (job, cluster) (quorate_clock_jump_seconds) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'The clocks of {{ or $labels.cluster $labels.job }} have jumped ahead by {{ $value | humanizeDuration }}; log time follows soon.'
          runbook_url: docs/operations/runbook.md#quorateclockjump

      - alert: QuorateClockWrong
        expr: quorate_clock_deviation_seconds > 5 or quorate_log_time_lead_seconds > 5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'A clock or the log time of {{ or $labels.cluster $labels.job }} is wrong by {{ $value | humanizeDuration }}.'
          runbook_url: docs/operations/runbook.md#quorateclockwrong

  # Only a scrape with a token has the names of groups and namespaces. After `or` comes the same condition for
  # the whole cluster, which any scrape has. It counts only while the first finds nothing. Keep their thresholds equal.
  - name: quorate-applications
    rules:
      - alert: QuorateServiceWithoutInstances
        expr: min by (job, cluster) (sum without (severity) (quorate_problems{code="service_without_instances"})) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has {{ $value }} services without a usable instance; `quorate status` names them.'
          runbook_url: docs/operations/runbook.md#quorateservicewithoutinstances

      - alert: QuorateGroupLagging
        expr: |
          min by (job, cluster, group) (quorate_group_lag) > 10000
          or on (job, cluster) min by (job, cluster) (quorate_groups_lag_max) > 10000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ if $labels.group -}}
            Consumer group {{ $labels.group }} is {{ $value | humanize }} events behind.
            {{- else -}}
            A consumer group of {{ or $labels.cluster $labels.job }} is {{ $value | humanize }} events behind; `quorate events groups list` names it.
            {{- end }}
          runbook_url: docs/operations/runbook.md#quorategrouplagging

      # `resets` counts how often the lag has fallen, or the longest stall has ended. A node that is cut off is not ready.
      - alert: QuorateGroupStalled
        expr: |
          (
            min by (job, cluster, group) (quorate_group_lag) > 0
            unless on (job, cluster, group) resets(quorate_group_lag[5m]) > 0
          )
          or on (job, cluster) max by (job, cluster) (
            (quorate_groups_stalled_max_seconds > 0 unless resets(quorate_groups_stalled_max_seconds[5m]) > 0)
            and on (job, cluster, instance) quorate_health_probe_ok{probe="readiness"} == 1
          )
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ if $labels.group -}}
            The lag of consumer group {{ $labels.group }} has not fallen for an hour.
            {{- else -}}
            The lag of a consumer group of {{ or $labels.cluster $labels.job }} has not fallen for an hour; `quorate status` names it.
            {{- end }}
          runbook_url: docs/operations/runbook.md#quorategroupstalled

      # A scrape measures only so many groups, but the list of problems covers all.
      - alert: QuorateKafkaGroupLagging
        expr: |
          min by (job, cluster, group) (quorate_kafka_group_lag) > 10000
          or on (job, cluster) min by (job, cluster) (quorate_kafka_groups_lag_max) > 10000
          or on (job, cluster) (
            min by (job, cluster) (sum without (severity) (quorate_problems{code="kafka_group_lagging"})) > 0
            and on (job, cluster) quorate_kafka_groups_truncated == 1
          )
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ if $labels.group -}}
            Kafka group {{ $labels.group }} is {{ $value | humanize }} records behind.
            {{- else -}}
            A Kafka group of {{ or $labels.cluster $labels.job }} is far behind; `quorate events groups list` names it.
            {{- end }}
          runbook_url: docs/operations/runbook.md#quoratekafkagrouplagging

      - alert: QuorateGroupParkedEvents
        expr: |
          min by (job, cluster, group) (quorate_group_parked) > 0
          or on (job, cluster) min by (job, cluster) (quorate_groups_parked) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ if $labels.group -}}
            Consumer group {{ $labels.group }} has {{ $value }} parked events.
            {{- else -}}
            Consumer groups of {{ or $labels.cluster $labels.job }} have {{ $value }} parked events; `quorate status` names them.
            {{- end }}
          runbook_url: docs/operations/runbook.md#quorategroupparkedevents

      # The count is replicated and survives restarts. It falls only if the group is created again, and the total if one is deleted.
      - alert: QuorateGroupMissedEvents
        expr: |
          max by (job, cluster, group) (delta(quorate_group_missed_total[1h])) > 0
          or (
            max by (job, cluster) (quorate_groups_missed) > min_over_time(max by (job, cluster) (quorate_groups_missed)[1h:1m])
            unless on (job, cluster) delta(quorate_group_missed_total[65m]) > 0
          )
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ if $labels.group -}}
            Retention has removed events that consumer group {{ $labels.group }} had not processed.
            {{- else -}}
            Retention has removed events that a consumer group of {{ or $labels.cluster $labels.job }} had not processed; `quorate events groups list` names it.
            {{- end }}
          runbook_url: docs/operations/runbook.md#quorategroupmissedevents

      - alert: QuorateQueryPaused
        expr: min by (job, cluster) (quorate_sql_paused_queries) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has {{ $value }} paused persistent queries.'
          runbook_url: docs/operations/runbook.md#quoratequerypaused

      - alert: QuorateErasureStuck
        expr: min by (job, cluster) (quorate_erasures_running) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has {{ $value }} erasures that are not done.'
          runbook_url: docs/operations/runbook.md#quorateerasurestuck

      # Prometheus renames the label to exported_namespace if the target has a namespace too.
      - alert: QuorateNamespaceNearQuota
        expr: |
          min by (job, cluster, namespace, exported_namespace, resource) (quorate_namespace_usage / quorate_namespace_quota) > 0.8
          or on (job, cluster, resource) min by (job, cluster, resource) (quorate_namespaces_usage_max_ratio) > 0.8
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ with or $labels.exported_namespace $labels.namespace -}}
            Namespace {{ . }} uses {{ $value | humanizePercentage }} of its quota of {{ $labels.resource }}.
            {{- else -}}
            A namespace of {{ or $labels.cluster $labels.job }} uses {{ $value | humanizePercentage }} of its quota of {{ $labels.resource }}; `quorate status` names it.
            {{- end }}
          runbook_url: docs/operations/runbook.md#quoratenamespacenearquota

      - alert: QuorateNamespaceRejectsEvents
        expr: |
          max by (job, cluster, namespace, exported_namespace) (quorate_namespace_rejects_events) == 1
          or on (job, cluster) max by (job, cluster) (quorate_namespaces_rejecting_events) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ with or $labels.exported_namespace $labels.namespace -}}
            Namespace {{ . }} is too full for events, and rejects appends.
            {{- else -}}
            {{ or $labels.cluster $labels.job }} has {{ $value }} namespaces that reject appends; `quorate namespace list` names them.
            {{- end }}
          runbook_url: docs/operations/runbook.md#quoratenamespacerejectsevents

      # A resolver ends the branch of a crashed or hanging client within a minute.
      - alert: QuorateBranchInDoubt
        expr: min by (job, cluster) (quorate_transaction_oldest_in_doubt_seconds) > 120
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: 'A branch of a transaction in {{ or $labels.cluster $labels.job }} has been in doubt for {{ $value | humanizeDuration }}.'
          runbook_url: docs/operations/runbook.md#quoratebranchindoubt

      # A resolver reports every 30 seconds.
      - alert: QuorateResolverMissing
        expr: min by (job, cluster) (quorate_transaction_oldest_scan_seconds) > 120
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'No resolver has scanned a database of {{ or $labels.cluster $labels.job }} for {{ $value | humanizeDuration }}.'
          runbook_url: docs/operations/runbook.md#quorateresolvermissing

      # Each runner reports its whole queue; prometheus.yml shows how to scrape them. Without that, the nodes report the total.
      - alert: QuorateSagaStuck
        expr: |
          max by (job, cluster, queue) (quorate_saga_stuck) > 0
          or on (cluster) min by (job, cluster) (sum without (severity) (quorate_problems{code="saga_stuck"})) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ if $labels.queue -}}
            Queue {{ $labels.queue }} has {{ $value }} stuck sagas.
            {{- else -}}
            {{ or $labels.cluster $labels.job }} has {{ $value }} stuck sagas; `quorate status` names them.
            {{- end }}
          runbook_url: docs/operations/runbook.md#quoratesagastuck

      - alert: QuorateSagaDeleted
        expr: min by (job, cluster) (sum without (severity) (quorate_problems{code="saga_deleted"})) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has {{ $value }} sagas whose keys were deleted while they ran; `quorate status` names them.'
          runbook_url: docs/operations/runbook.md#quoratesagadeleted

      - alert: QuorateSagaRunnerMissing
        expr: min by (job, cluster) (sum without (severity) (quorate_problems{code="saga_runner_missing"})) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has {{ $value }} queues of sagas without a runner; `quorate status` names them.'
          runbook_url: docs/operations/runbook.md#quoratesagarunnermissing

      - alert: QuorateShardUnserved
        expr: min by (job, cluster) (sum without (severity) (quorate_problems{code="shard_unserved"})) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has {{ $value }} sets with shards that no member serves; `quorate status` names them.'
          runbook_url: docs/operations/runbook.md#quorateshardunserved

      - alert: QuorateShardLoadFailing
        expr: min by (job, cluster) (sum without (severity) (quorate_problems{code="shard_load_failing"})) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has {{ $value }} members that cannot load shards; `quorate status` names them.'
          runbook_url: docs/operations/runbook.md#quorateshardloadfailing
