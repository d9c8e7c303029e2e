# Tests of alerts.yml: promtool test rules deploy/prometheus/alerts.test.yml
#
# Each check lists all alerts that fire at that time, so every other one is silent. A series has one
# sample a minute; `1x9` is ten samples of 1. Cases of hours and days are in days.test.yml.

rule_files:
  - alerts.yml

evaluation_interval: 1m

tests:
  - name: a cluster that is entirely down pages once, and a healthy one beside it hides nothing
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x4 0x20 }
      - { series: 'up{job="quorate", cluster="a", instance="n2"}', values: 1x4 0x20 }
      - { series: 'up{job="quorate", cluster="a", instance="n3"}', values: 1x4 0x20 }
      - { series: 'quorate_raft_role{job="quorate", cluster="a", instance="n1", role="leader"}', values: 1x4 stale }
      - { series: 'quorate_raft_role{job="quorate", cluster="a", instance="n2", role="leader"}', values: 0x4 stale }
      - { series: 'up{job="quorate", cluster="b", instance="m1"}', values: 1x25 }
      - { series: 'quorate_raft_role{job="quorate", cluster="b", instance="m1", role="leader"}', values: 1x25 }
      - { series: 'up{job="postgres", instance="db"}', values: 0x25 }
    promql_expr_test:
      - expr: &firing group without (job, alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateClusterDown", cluster="a"}' }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateClusterDown", cluster="a"}' }
    alert_rule_test:
      - alertname: QuorateClusterDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: quorate, cluster: a, severity: critical }
            exp_annotations:
              summary: No node of a answers scrapes.
              runbook_url: docs/operations/runbook.md#quorateclusterdown

  - name: a cluster without a quorum has no leader, whatever another cluster has
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'up{job="quorate", cluster="a", instance="n2"}', values: 1x4 0x15 }
      - { series: 'up{job="quorate", cluster="a", instance="n3"}', values: 1x4 0x15 }
      - { series: 'quorate_raft_role{job="quorate", cluster="a", instance="n1", role="leader"}', values: 1x4 0x15 }
      - { series: 'quorate_health_probe_ok{job="quorate", cluster="a", instance="n1", probe="readiness"}', values: 1x4 0x15 }
      - { series: 'up{job="quorate", cluster="b", instance="m1"}', values: 1x20 }
      - { series: 'quorate_raft_role{job="quorate", cluster="b", instance="m1", role="leader"}', values: 1x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m, exp_samples: [] }
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNoLeader", cluster="a"}' }
      - expr: *firing
        eval_time: 18m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNoLeader", cluster="a"}' }
          - { value: 1, labels: '{alertname="QuorateNodeDown", cluster="a", instance="n2"}' }
          - { value: 1, labels: '{alertname="QuorateNodeDown", cluster="a", instance="n3"}' }

  - name: a leader without commits pages, unless its quorum is back soon
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x12 }
      - { series: 'quorate_raft_cannot_commit{job="quorate", cluster="a", instance="n1"}', values: 0 1 0x3 1x6 }
    promql_expr_test:
      - { expr: *firing, eval_time: 3m, exp_samples: [] }
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNoCommits", cluster="a"}' }

  - name: a leader that is not scraped pages only once its followers have lost it
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 0x12 }
      - { series: 'up{job="quorate", cluster="a", instance="n2"}', values: 1x12 }
      - { series: 'quorate_raft_role{job="quorate", cluster="a", instance="n2", role="leader"}', values: 0x12 }
      - { series: 'quorate_health_check_state{job="quorate", cluster="a", instance="n2", check="leader", state="passing"}', values: 1x9 0x2 }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNodeDown", cluster="a", instance="n1"}' }
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNodeDown", cluster="a", instance="n1"}' }
          - { value: 1, labels: '{alertname="QuorateNoLeader", cluster="a"}' }

  - name: jobs distinguish clusters that have no cluster label
    interval: 1m
    input_series:
      - { series: 'up{job="quorate-a", instance="n1"}', values: 1x9 }
      - { series: 'quorate_raft_role{job="quorate-a", instance="n1", role="leader"}', values: 0x9 }
      - { series: 'up{job="quorate-b", instance="m1"}', values: 1x9 }
      - { series: 'quorate_raft_role{job="quorate-b", instance="m1", role="leader"}', values: 1x9 }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNoLeader"}' }

  - name: the targets of one cluster vanish
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x4 stale }
      - { series: 'up{job="quorate", cluster="b", instance="m1"}', values: 1x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateTargetsVanished", cluster="a"}' }

  - name: all targets vanish
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x4 stale }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateTargetsVanished", cluster="a"}' }

  - name: there never was a target
    interval: 1m
    input_series:
      - { series: 'up{job="postgres", instance="db"}', values: 1x9 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateTargetsVanished"}' }

  - name: one target vanishes, and its member remains
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'up{job="quorate", cluster="a", instance="n2"}', values: 1x20 }
      - { series: 'up{job="quorate", cluster="a", instance="n3"}', values: 1x4 stale }
      - { series: 'quorate_cluster_members{job="quorate", cluster="a", instance="n1", state="voter"}', values: 3x20 }
      - { series: 'quorate_cluster_members{job="quorate", cluster="a", instance="n2", state="voter"}', values: 3x20 }
      - { series: 'quorate_cluster_members{job="quorate", cluster="a", instance="n1", state="reserved"}', values: 1x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateMemberNotScraped", cluster="a"}' }

  - name: a rolling upgrade with 4 minutes for each node and one scrape without a leader causes no alert
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x1 0x3 1x24 }
      - { series: 'quorate_raft_role{job="quorate", cluster="a", instance="n1", role="leader"}', values: 1x1 stale _x3 0x7 1x16 }
      - { series: 'quorate_health_probe_ok{job="quorate", cluster="a", instance="n1", probe="readiness"}', values: 1x1 stale _x3 0 1x23 }
      - { series: 'quorate_cluster_members{job="quorate", cluster="a", instance="n1", state="voter"}', values: 3x1 stale _x3 3x24 }
      - { series: 'process_start_time_seconds{job="quorate", cluster="a", instance="n1"}', values: 0x1 stale _x3 360x24 }
      - { series: 'quorate_raft_elections_total{job="quorate", cluster="a", instance="n1", reason="transfer"}', values: 0x1 stale _x3 0x7 1x16 }
      - { series: 'quorate_build_info{job="quorate", cluster="a", instance="n1", version="1"}', values: 1x1 stale _x28 }
      - { series: 'quorate_build_info{job="quorate", cluster="a", instance="n1", version="2"}', values: _x6 1x24 }
      - { series: 'up{job="quorate", cluster="a", instance="n2"}', values: 1x7 0x3 1x18 }
      - { series: 'quorate_raft_role{job="quorate", cluster="a", instance="n2", role="leader"}', values: 0x1 1x5 stale _x3 0x18 }
      - { series: 'quorate_health_probe_ok{job="quorate", cluster="a", instance="n2", probe="readiness"}', values: 1x7 stale _x3 0 1x17 }
      - { series: 'quorate_cluster_members{job="quorate", cluster="a", instance="n2", state="voter"}', values: 3x7 stale _x3 3x18 }
      - { series: 'process_start_time_seconds{job="quorate", cluster="a", instance="n2"}', values: 0x7 stale _x3 720x18 }
      - { series: 'quorate_raft_elections_total{job="quorate", cluster="a", instance="n2", reason="transfer"}', values: 0x1 1x5 stale _x3 0x18 }
      - { series: 'quorate_build_info{job="quorate", cluster="a", instance="n2", version="1"}', values: 1x7 stale _x22 }
      - { series: 'quorate_build_info{job="quorate", cluster="a", instance="n2", version="2"}', values: _x12 1x18 }
      - { series: 'up{job="quorate", cluster="a", instance="n3"}', values: 1x13 0x3 1x12 }
      - { series: 'quorate_raft_role{job="quorate", cluster="a", instance="n3", role="leader"}', values: 0x8 1x4 stale _x3 0x12 }
      - { series: 'quorate_health_probe_ok{job="quorate", cluster="a", instance="n3", probe="readiness"}', values: 1x13 stale _x3 0 1x11 }
      - { series: 'quorate_cluster_members{job="quorate", cluster="a", instance="n3", state="voter"}', values: 3x13 stale _x3 3x12 }
      - { series: 'process_start_time_seconds{job="quorate", cluster="a", instance="n3"}', values: 0x13 stale _x3 1080x12 }
      - { series: 'quorate_raft_elections_total{job="quorate", cluster="a", instance="n3", reason="transfer"}', values: 0x8 1x4 stale _x3 0x12 }
      - { series: 'quorate_build_info{job="quorate", cluster="a", instance="n3", version="1"}', values: 1x13 stale _x16 }
      - { series: 'quorate_build_info{job="quorate", cluster="a", instance="n3", version="2"}', values: _x18 1x12 }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m, exp_samples: [] }
      - expr: group by (alertname) (count_over_time(ALERTS[30m]))
        eval_time: 30m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNoLeader"}' }
          - { value: 1, labels: '{alertname="QuorateNodeDown"}' }
          - { value: 1, labels: '{alertname="QuorateNodeNotReady"}' }
          - { value: 1, labels: '{alertname="QuorateMixedVersions"}' }

  - name: a node is down, and returns
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'up{job="quorate", cluster="a", instance="n2"}', values: 1x4 0x9 1x5 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNodeDown", cluster="a", instance="n2"}' }
      - { expr: *firing, eval_time: 15m, exp_samples: [] }

  - name: a node is not ready
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'quorate_raft_role{job="quorate", cluster="a", instance="n2", role="leader"}', values: 1x20 }
      - { series: 'quorate_health_probe_ok{job="quorate", cluster="a", instance="n1", probe="readiness"}', values: 1x4 0x15 }
      - { series: 'quorate_health_probe_ok{job="quorate", cluster="a", instance="n2", probe="readiness"}', values: 1x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNodeNotReady", cluster="a", instance="n1", probe="readiness"}' }

  - name: a node keeps restarting
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x9 }
      - { series: 'process_start_time_seconds{job="quorate", cluster="a", instance="n1"}', values: 0+60x9 }
      - { series: 'process_start_time_seconds{job="postgres", instance="db"}', values: 0+60x9 }
    promql_expr_test:
      - { expr: *firing, eval_time: 3m, exp_samples: [] }
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNodeRestarting", cluster="a", instance="n1"}' }

  - name: elections count unless they are transfers
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'quorate_raft_elections_total{job="quorate", cluster="a", instance="n1", reason="transfer"}', values: 0+1x20 }
      - { series: 'quorate_raft_elections_total{job="quorate", cluster="a", instance="n1", reason="timeout"}', values: 0x9 1+1x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 12m, exp_samples: [] }
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateFrequentElections", cluster="a"}' }

  - name: two clusters have the same labels
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'quorate_raft_role{job="quorate", cluster="a", instance="n1", role="leader"}', values: 1x20 }
      - { series: 'quorate_raft_role{job="quorate", cluster="a", instance="m1", role="leader"}', values: 0x4 1x15 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateSeveralLeaders", cluster="a"}' }

  - name: overload lasts, unlike a burst
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x30 }
      - { series: 'quorate_overload_refused_total{job="quorate", cluster="a", instance="n1", class="lists", reason="shed"}', values: 0 500x14 501+9x15 }
    promql_expr_test:
      - { expr: *firing, eval_time: 12m, exp_samples: [] }
      - expr: *firing
        eval_time: 27m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateOverloaded", cluster="a", instance="n1"}' }

  - name: internal errors count, and refusals do not
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'quorate_grpc_requests_total{job="quorate", cluster="a", instance="n1", method="Get", code="NOT_FOUND"}', values: 0+9x20 }
      - { series: 'quorate_grpc_requests_total{job="quorate", cluster="a", instance="n1", method="Get", code="INTERNAL"}', values: 0x9 1+1x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateInternalErrors", cluster="a", instance="n1"}' }

  - name: a disk gets nearly full, then full
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_disk_min_free_bytes{job="quorate", cluster="a", instance="n1"}', values: 100x90 }
      - { series: 'quorate_disk_free_bytes{job="quorate", cluster="a", instance="n1"}', values: 201x4 199x39 99x9 }
      - { series: 'quorate_disk_short{job="quorate", cluster="a", instance="n1"}', values: 0x44 1x9 }
    promql_expr_test:
      - { expr: *firing, eval_time: 34m, exp_samples: [] }
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateDiskFillingUp", cluster="a", instance="n1"}' }
      - expr: *firing
        eval_time: 46m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateDiskFull", cluster="a", instance="n1"}' }

  - name: one disk fills within a day, and another within a week
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x120 }
      - { series: 'quorate_disk_min_free_bytes{job="quorate", cluster="a", instance="n1"}', values: 100x120 }
      - { series: 'quorate_disk_free_bytes{job="quorate", cluster="a", instance="n1"}', values: 10000-10x120 }
      - { series: 'quorate_disk_min_free_bytes{job="quorate", cluster="a", instance="n2"}', values: 100x120 }
      - { series: 'quorate_disk_free_bytes{job="quorate", cluster="a", instance="n2"}', values: 10000-1x120 }
    promql_expr_test:
      - { expr: *firing, eval_time: 80m, exp_samples: [] }
      - expr: *firing
        eval_time: 90m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateDiskFillingUp", cluster="a", instance="n1"}' }

  - name: the state outgrows the disk, unless that is not measured yet
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_state_bytes{job="quorate", cluster="a", instance="n1"}', values: 80x4 81x40 }
      - { series: 'quorate_state_replaceable_bytes{job="quorate", cluster="a", instance="n1"}', values: 100x45 }
      - { series: 'quorate_state_bytes{job="quorate", cluster="a", instance="n2"}', values: 81x45 }
      - { series: 'quorate_state_replaceable_bytes{job="quorate", cluster="a", instance="n2"}', values: 0x45 }
    promql_expr_test:
      - { expr: *firing, eval_time: 34m, exp_samples: [] }
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateStateTooLarge", cluster="a", instance="n1"}' }

  - name: an index fills, unless it has no limit
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_index_bytes{job="quorate", cluster="a", instance="n1"}', values: 80x4 81x19 100x9 }
      - { series: 'quorate_index_limit_bytes{job="quorate", cluster="a", instance="n1"}', values: 100x35 }
      - { series: 'quorate_index_bytes{job="quorate", cluster="a", instance="n2"}', values: 81x35 }
      - { series: 'quorate_index_limit_bytes{job="quorate", cluster="a", instance="n2"}', values: 0x35 }
    promql_expr_test:
      - { expr: *firing, eval_time: 19m, exp_samples: [] }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateIndexNearlyFull", cluster="a", instance="n1"}' }
      - expr: *firing
        eval_time: 26m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateIndexFull", cluster="a", instance="n1"}' }

  - name: a disk gets slow
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_wal_fsync_seconds_bucket{job="quorate", cluster="a", instance="n1", le="0.1"}', values: 0+100x14 1490+90x20 }
      - { series: 'quorate_wal_fsync_seconds_bucket{job="quorate", cluster="a", instance="n1", le="1.0"}', values: 0+100x35 }
      - { series: 'quorate_wal_fsync_seconds_bucket{job="quorate", cluster="a", instance="n1", le="+Inf"}', values: 0+100x35 }
    promql_expr_test:
      - { expr: *firing, eval_time: 20m, exp_samples: [] }
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateSlowDisk", cluster="a", instance="n1"}' }

  - name: an entry cannot be applied
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x9 }
      - { series: 'quorate_apply_failed_index{job="quorate", cluster="a", instance="n1", work=""}', values: 0x4 stale }
      - { series: 'quorate_apply_failed_index{job="quorate", cluster="a", instance="n1", work="the command Put of user ada"}', values: _x5 123456789x4 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateApplyFailed", cluster="a", instance="n1", work="the command Put of user ada"}' }
    alert_rule_test:
      - alertname: QuorateApplyFailed
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: quorate, cluster: a, instance: n1, severity: critical, work: the command Put of user ada }
            exp_annotations:
              summary: 'n1 cannot apply entry 123456789: the command Put of user ada panicked.'
              runbook_url: docs/operations/runbook.md#quorateapplyfailed

  - name: a state differs for long, and then its rows are saved
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x30 }
      - { series: 'quorate_scrub_state_differs{job="quorate", cluster="a", instance="n1"}', values: 0x4 1x19 0x5 }
      - { series: 'quorate_scrub_saved_files{job="quorate", cluster="a", instance="n1"}', values: 0x24 1x5 }
    promql_expr_test:
      - { expr: *firing, eval_time: 19m, exp_samples: [] }
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateStateDiffers", cluster="a", instance="n1"}' }
      - expr: *firing
        eval_time: 26m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateRowsSaved", cluster="a", instance="n1"}' }

  - name: a repair succeeds, the next one stalls, and then its rows are lost
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x60 }
      - { series: 'quorate_repair_active{job="quorate", cluster="a", instance="n1"}', values: 1 1 0x7 1x50 }
      - { series: 'quorate_repair_lost_ranges{job="quorate", cluster="a", instance="n1"}', values: 0x49 1x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 1m, exp_samples: [] }
      - { expr: *firing, eval_time: 35m, exp_samples: [] }
      - expr: *firing
        eval_time: 45m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateRepairStalled", cluster="a", instance="n1"}' }
      - expr: *firing
        eval_time: 55m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateDataLost", cluster="a"}' }

  - name: a disk needs its third repair in a week
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x150 }
      - { series: 'quorate_repairs_recent{job="quorate", cluster="a", instance="n1"}', values: 2x79 3x70 }
    promql_expr_test:
      - { expr: *firing, eval_time: 75m, exp_samples: [] }
      - expr: *firing
        eval_time: 145m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateRepeatedRepairs", cluster="a", instance="n1"}' }

  - name: a certificate has 14 days left, a CA 2 days, and both are renewed
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_tls_expiry_timestamp_seconds{job="quorate", cluster="a", instance="n1", listener="client", file="certificate"}', values: 1210200x39 9000000 }
      - { series: 'quorate_tls_expiry_timestamp_seconds{job="quorate", cluster="a", instance="n1", listener="peer", file="ca"}', values: 174000x39 9000000 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m, exp_samples: [] }
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateCertificateExpiresSoon", cluster="a", instance="n1", listener="peer", file="ca"}' }
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateCertificateExpiresSoon", cluster="a", instance="n1", listener="client", file="certificate"}' }
          - { value: 1, labels: '{alertname="QuorateCertificateExpiring", cluster="a", instance="n1", listener="peer", file="ca"}' }
      - { expr: *firing, eval_time: 40m, exp_samples: [] }

  - name: a certificate has expired
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x9 }
      - { series: 'quorate_tls_expiry_timestamp_seconds{job="quorate", cluster="a", instance="n1", listener="peer", file="certificate"}', values: 0x9 }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateCertificateExpiring", cluster="a", instance="n1", listener="peer", file="certificate"}' }

  - name: the keys of an issuer cannot be fetched, once briefly and then for long
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'quorate_issuers_failing{job="quorate", cluster="a", instance="n1"}', values: 0 1 0x2 1x12 0x2 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateIssuerFailing", cluster="a"}' }
      - { expr: *firing, eval_time: 19m, exp_samples: [] }

  - name: a settings file stays invalid
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'quorate_settings_rejected{job="quorate", cluster="a", instance="n1"}', values: 0 1 0x2 1x9 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateSettingsInvalid", cluster="a", instance="n1"}' }

  - name: a node cannot store, then the clocks jump
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'quorate_cannot_store{job="quorate", cluster="a", instance="n1"}', values: 0 1x3 0x15 }
      - { series: 'quorate_clock_jump_seconds{job="quorate", cluster="a", instance="n1"}', values: 0x9 900x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateCannotStore", cluster="a", instance="n1"}' }
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateClockJump", cluster="a"}' }

  - name: a clock is wrong, then log time
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x30 }
      - { series: 'quorate_clock_deviation_seconds{job="quorate", cluster="a", instance="n1"}', values: 1x4 9x9 0x15 }
      - { series: 'quorate_log_time_lead_seconds{job="quorate", cluster="a", instance="n1"}', values: 0x19 60x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateClockWrong", cluster="a", instance="n1"}' }
      - { expr: *firing, eval_time: 19m, exp_samples: [] }
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateClockWrong", cluster="a", instance="n1"}' }

  - name: the lag of a group is not multiplied by the nodes
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_group_lag{job="quorate", cluster="a", instance="n1", group="mail"}', values: 9000x19 20000x20 }
      - { series: 'quorate_group_lag{job="quorate", cluster="a", instance="n2", group="mail"}', values: 9000x19 20000x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 34m, exp_samples: [] }
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateGroupLagging", cluster="a", group="mail"}' }

  - name: a Kafka group lags, unlike one that only a node without a leader sees behind
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_kafka_group_lag{job="quorate", cluster="a", instance="n1", group="bar"}', values: 9000x19 20000x20 }
      - { series: 'quorate_kafka_group_lag{job="quorate", cluster="a", instance="n2", group="bar"}', values: 9000x19 20000x20 }
      - { series: 'quorate_kafka_group_lag{job="quorate", cluster="a", instance="n1", group="well"}', values: 0x40 }
      - { series: 'quorate_kafka_group_lag{job="quorate", cluster="a", instance="n2", group="well"}', values: 20000x40 }
    promql_expr_test:
      - { expr: *firing, eval_time: 34m, exp_samples: [] }
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateKafkaGroupLagging", cluster="a", group="bar"}' }

  - name: a group with a small lag is stalled, unlike a slow one and an idle one
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x60 }
      - { series: 'quorate_group_lag{job="quorate", cluster="a", instance="n1", group="mail"}', values: 3x30 4x29 }
      - { series: 'quorate_group_lag{job="quorate", cluster="a", instance="n1", group="slow"}', values: 3x30 2x29 }
      - { series: 'quorate_group_lag{job="quorate", cluster="a", instance="n1", group="idle"}', values: 0x60 }
    promql_expr_test:
      - { expr: *firing, eval_time: 59m, exp_samples: [] }
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateGroupStalled", cluster="a", group="mail"}' }

  - name: a group has parked events, unlike one that only a stale node reports
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_group_parked{job="quorate", cluster="a", instance="n1", group="mail"}', values: 0x4 2x20 }
      - { series: 'quorate_group_parked{job="quorate", cluster="a", instance="n1", group="billing"}', values: 0x25 }
      - { series: 'quorate_group_parked{job="quorate", cluster="a", instance="n2", group="billing"}', values: 7x25 }
    promql_expr_test:
      - { expr: *firing, eval_time: 19m, exp_samples: [] }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateGroupParkedEvents", cluster="a", group="mail"}' }

  - name: a group misses events; earlier ones do not count
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_group_missed_total{job="quorate", cluster="a", instance="n1", group="mail"}', values: 5x9 6x80 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateGroupMissedEvents", cluster="a", group="mail"}' }
      - { expr: *firing, eval_time: 75m, exp_samples: [] }

  - name: a query is paused
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_sql_paused_queries{job="quorate", cluster="a", instance="n1"}', values: 0x4 1x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 19m, exp_samples: [] }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateQueryPaused", cluster="a"}' }

  - name: an archive lags, and then has a gap; the old state of a node that is cut off does not count
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'quorate_archive_lag_seconds{job="quorate", cluster="a", instance="n1"}', values: 0 2 90+60x9 1x5 }
      - { series: 'quorate_archive_lag_seconds{job="quorate", cluster="a", instance="n2"}', values: 0 2 90+60x15 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="archive_gap", severity="warning", scope="cluster"}', values: 0x7 1x3 0x5 }
    promql_expr_test:
      - { expr: *firing, eval_time: 6m, exp_samples: [] }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateArchiveLagging", cluster="a"}' }
          - { value: 1, labels: '{alertname="QuorateArchiveGap", cluster="a"}' }
      - { expr: *firing, eval_time: 13m, exp_samples: [] }

  - name: retention stays held after a restore
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x80 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="restore_hold", severity="warning", scope="cluster"}', values: 1x65 0x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 50m, exp_samples: [] }
      - expr: *firing
        eval_time: 63m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateRestoreHold", cluster="a"}' }
      - { expr: *firing, eval_time: 70m, exp_samples: [] }

  - name: an erasure is stuck; the old state of a node that is cut off does not count
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_erasures_running{job="quorate", cluster="a", instance="n1"}', values: 0x4 1x64 0x9 }
      - { series: 'quorate_erasures_running{job="quorate", cluster="a", instance="n2"}', values: 0x4 1x74 }
    promql_expr_test:
      - { expr: *firing, eval_time: 64m, exp_samples: [] }
      - expr: *firing
        eval_time: 65m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateErasureStuck", cluster="a"}' }
      - { expr: *firing, eval_time: 71m, exp_samples: [] }

  - name: a disk and a namespace reject events
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_disk_rejects_events{job="quorate", cluster="a", instance="n1"}', values: 0x4 1x4 0x9 }
      - { series: 'quorate_namespace_rejects_events{job="quorate", cluster="a", instance="n1", namespace="shop"}', values: 0x9 1x9 }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m, exp_samples: [] }
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateDiskRejectsEvents", cluster="a", instance="n1"}' }
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNamespaceRejectsEvents", cluster="a", namespace="shop"}' }

  - name: a namespace nears its quota
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_namespace_usage{job="quorate", cluster="a", instance="n1", namespace="shop", resource="keys"}', values: 80x4 81x20 }
      - { series: 'quorate_namespace_quota{job="quorate", cluster="a", instance="n1", namespace="shop", resource="keys"}', values: 100x25 }
    promql_expr_test:
      - { expr: *firing, eval_time: 19m, exp_samples: [] }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNamespaceNearQuota", cluster="a", namespace="shop", resource="keys"}' }

  - name: a branch stays in doubt; the old state of a node that is cut off does not count
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_transaction_oldest_in_doubt_seconds{job="quorate", cluster="a", instance="n1"}', values: 0+60x9 0x9 }
      - { series: 'quorate_transaction_oldest_in_doubt_seconds{job="quorate", cluster="a", instance="n2"}', values: 0+60x19 }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m, exp_samples: [] }
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateBranchInDoubt", cluster="a"}' }
      - { expr: *firing, eval_time: 10m, exp_samples: [] }

  - name: the resolver of a database stops
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_transaction_oldest_scan_seconds{job="quorate", cluster="a", instance="n1"}', values: 30x9 90+60x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 15m, exp_samples: [] }
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateResolverMissing", cluster="a"}' }

  - name: a saga is stuck, and two runners report it
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_saga_stuck{job="sagas", cluster="a", instance="r1", queue="orders"}', values: 0x4 1x20 }
      - { series: 'quorate_saga_stuck{job="sagas", cluster="a", instance="r2", queue="orders"}', values: 0x4 1x20 }
      - { series: 'quorate_saga_stuck{job="sagas", cluster="a", instance="r3", queue="trips"}', values: 0x25 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateSagaStuck", cluster="a", queue="orders"}' }

  - name: a link fails in one direction, which is no alert, and then in both
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="link_failing", severity="notice", scope="cluster"}', values: 1x9 0x15 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="link_failing", severity="warning", scope="cluster"}', values: 0x9 1x15 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateLinkFailing", cluster="a"}' }

  - name: problems of applications appear and end; the old state of a node that is cut off does not count
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="service_without_instances", severity="critical", scope="application"}', values: 0x4 1x9 0x9 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n2", code="service_without_instances", severity="critical", scope="application"}', values: 0x4 1x19 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="shard_unserved", severity="critical", scope="application"}', values: 0x4 1x9 0x9 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n2", code="shard_unserved", severity="critical", scope="application"}', values: 0x4 1x19 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="saga_deleted", severity="warning", scope="application"}', values: 0x4 1x9 0x9 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n2", code="saga_deleted", severity="warning", scope="application"}', values: 0x4 1x19 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="saga_runner_missing", severity="warning", scope="application"}', values: 0x4 1x9 0x9 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n2", code="saga_runner_missing", severity="warning", scope="application"}', values: 0x4 1x19 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="shard_load_failing", severity="warning", scope="application"}', values: 0x4 1x9 0x9 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n2", code="shard_load_failing", severity="warning", scope="application"}', values: 0x4 1x19 }
    promql_expr_test:
      - { expr: *firing, eval_time: 6m, exp_samples: [] }
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateServiceWithoutInstances", cluster="a"}' }
          - { value: 1, labels: '{alertname="QuorateShardUnserved", cluster="a"}' }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateServiceWithoutInstances", cluster="a"}' }
          - { value: 1, labels: '{alertname="QuorateShardUnserved", cluster="a"}' }
          - { value: 1, labels: '{alertname="QuorateSagaDeleted", cluster="a"}' }
          - { value: 1, labels: '{alertname="QuorateSagaRunnerMissing", cluster="a"}' }
          - { value: 1, labels: '{alertname="QuorateShardLoadFailing", cluster="a"}' }
      - { expr: *firing, eval_time: 15m, exp_samples: [] }

  - name: without a token, the totals raise the alerts of groups, namespaces and sagas
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_groups_lag_max{job="quorate", cluster="a", instance="n1", namespace="team"}', values: 9000x4 20000x20 }
      - { series: 'quorate_kafka_groups_lag_max{job="quorate", cluster="a", instance="n1", namespace="team"}', values: 9000x4 20000x20 }
      - { series: 'quorate_groups_parked{job="quorate", cluster="a", instance="n1", namespace="team"}', values: 0x4 2x20 }
      - { series: 'quorate_namespaces_usage_max_ratio{job="quorate", cluster="a", instance="n1", namespace="team", resource="keys"}', values: 0.8x4 0.81x20 }
      - { series: 'quorate_namespaces_rejecting_events{job="quorate", cluster="a", instance="n1", namespace="team"}', values: 0x18 1x6 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", namespace="team", code="saga_stuck", severity="warning", scope="application"}', values: 0x14 1x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 19m, exp_samples: [] }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateGroupLagging", cluster="a"}' }
          - { value: 1, labels: '{alertname="QuorateKafkaGroupLagging", cluster="a"}' }
          - { value: 1, labels: '{alertname="QuorateGroupParkedEvents", cluster="a"}' }
          - { value: 1, labels: '{alertname="QuorateNamespaceNearQuota", cluster="a", resource="keys"}' }
          - { value: 1, labels: '{alertname="QuorateNamespaceRejectsEvents", cluster="a"}' }
          - { value: 1, labels: '{alertname="QuorateSagaStuck", cluster="a"}' }
    alert_rule_test:
      - alertname: QuorateNamespaceNearQuota
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorate, cluster: a, resource: keys, severity: warning }
            exp_annotations:
              summary: A namespace of a uses 81% of its quota of keys; `quorate status` names it.
              runbook_url: docs/operations/runbook.md#quoratenamespacenearquota

  - name: with names, the totals raise no second alert
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_groups_lag_max{job="quorate", cluster="a", instance="n1", namespace="team"}', values: 9000x4 20000x20 }
      - { series: 'quorate_kafka_groups_lag_max{job="quorate", cluster="a", instance="n1", namespace="team"}', values: 9000x4 20000x20 }
      - { series: 'quorate_groups_parked{job="quorate", cluster="a", instance="n1", namespace="team"}', values: 0x4 2x20 }
      - { series: 'quorate_namespaces_usage_max_ratio{job="quorate", cluster="a", instance="n1", namespace="team", resource="keys"}', values: 0.8x4 0.81x20 }
      - { series: 'quorate_namespaces_rejecting_events{job="quorate", cluster="a", instance="n1", namespace="team"}', values: 0x18 1x6 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", namespace="team", code="saga_stuck", severity="warning", scope="application"}', values: 0x14 1x10 }
      - { series: 'quorate_group_lag{job="quorate", cluster="a", instance="n1", group="mail"}', values: 9000x4 20000x20 }
      - { series: 'quorate_kafka_group_lag{job="quorate", cluster="a", instance="n1", group="mail"}', values: 9000x4 20000x20 }
      - { series: 'quorate_group_parked{job="quorate", cluster="a", instance="n1", group="mail"}', values: 0x4 2x20 }
      - { series: 'quorate_namespace_usage{job="quorate", cluster="a", instance="n1", namespace="team", exported_namespace="shop", resource="keys"}', values: 80x4 81x20 }
      - { series: 'quorate_namespace_quota{job="quorate", cluster="a", instance="n1", namespace="team", exported_namespace="shop", resource="keys"}', values: 100x25 }
      - { series: 'quorate_namespace_rejects_events{job="quorate", cluster="a", instance="n1", namespace="team", exported_namespace="shop"}', values: 0x18 1x6 }
      - { series: 'quorate_saga_stuck{job="sagas", cluster="a", instance="r1", queue="orders"}', values: 0x14 1x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateGroupLagging", cluster="a", group="mail"}' }
          - { value: 1, labels: '{alertname="QuorateKafkaGroupLagging", cluster="a", group="mail"}' }
          - { value: 1, labels: '{alertname="QuorateGroupParkedEvents", cluster="a", group="mail"}' }
          - { value: 1, labels: '{alertname="QuorateNamespaceNearQuota", cluster="a", resource="keys", namespace="team", exported_namespace="shop"}' }
          - { value: 1, labels: '{alertname="QuorateNamespaceRejectsEvents", cluster="a", namespace="team", exported_namespace="shop"}' }
          - { value: 1, labels: '{alertname="QuorateSagaStuck", cluster="a", queue="orders"}' }
    alert_rule_test:
      - alertname: QuorateNamespaceNearQuota
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: quorate, cluster: a, namespace: team, exported_namespace: shop, resource: keys, severity: warning }
            exp_annotations:
              summary: Namespace shop uses 81% of its quota of keys.
              runbook_url: docs/operations/runbook.md#quoratenamespacenearquota

  - name: a stall counts without a name and across a restart; short ones in turn and the view of a node that is cut off do not
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_groups_stalled_max_seconds{job="quorate", cluster="a", instance="n1"}', values: 0+60x65 }
      - { series: 'quorate_health_probe_ok{job="quorate", cluster="a", instance="n1", probe="readiness"}', values: 1x65 }
      - { series: 'quorate_groups_stalled_max_seconds{job="quorate", cluster="a", instance="n2"}', values: 0+60x29 0+60x35 }
      - { series: 'quorate_health_probe_ok{job="quorate", cluster="a", instance="n2", probe="readiness"}', values: 1x65 }
      - { series: 'quorate_groups_stalled_max_seconds{job="quorate", cluster="b", instance="m1"}', values: 60+60x39 60+60x25 }
      - { series: 'quorate_health_probe_ok{job="quorate", cluster="b", instance="m1", probe="readiness"}', values: 1x65 }
      - { series: 'quorate_groups_stalled_max_seconds{job="quorate", cluster="b", instance="m2"}', values: 0+60x65 }
      - { series: 'quorate_health_probe_ok{job="quorate", cluster="b", instance="m2", probe="readiness"}', values: 0x65 }
    promql_expr_test:
      - { expr: *firing, eval_time: 60m, exp_samples: [] }
      - expr: *firing
        eval_time: 61m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateGroupStalled", cluster="a"}' }

  - name: a stalled group with a name that also misses events raises each alert once
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_groups_stalled_max_seconds{job="quorate", cluster="a", instance="n1"}', values: 0+60x75 }
      - { series: 'quorate_health_probe_ok{job="quorate", cluster="a", instance="n1", probe="readiness"}', values: 1x75 }
      - { series: 'quorate_group_lag{job="quorate", cluster="a", instance="n1", group="mail"}', values: 3x75 }
      - { series: 'quorate_group_missed_total{job="quorate", cluster="a", instance="n1", group="mail"}', values: 5x9 6x70 }
      - { series: 'quorate_groups_missed{job="quorate", cluster="a", instance="n1"}', values: 5x9 6x70 }
    promql_expr_test:
      - expr: *firing
        eval_time: 65m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateGroupStalled", cluster="a", group="mail"}' }
          - { value: 1, labels: '{alertname="QuorateGroupMissedEvents", cluster="a", group="mail"}' }
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateGroupStalled", cluster="a", group="mail"}' }

  - name: missed events count without a name, also after a group was deleted; a node that catches up adds none
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_groups_missed{job="quorate", cluster="a", instance="n1"}', values: 100x9 5x9 6x70 }
      - { series: 'quorate_groups_missed{job="quorate", cluster="a", instance="n2"}', values: _ _ _ _ _ 0 100x3 5x9 6x70 }
    promql_expr_test:
      - { expr: *firing, eval_time: 7m, exp_samples: [] }
      - { expr: *firing, eval_time: 19m, exp_samples: [] }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateGroupMissedEvents", cluster="a"}' }
      - { expr: *firing, eval_time: 80m, exp_samples: [] }

  - name: a Kafka group lags beyond those that a scrape measures
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_kafka_groups_lag_max{job="quorate", cluster="a", instance="n1"}', values: 0x40 }
      - { series: 'quorate_kafka_groups_truncated{job="quorate", cluster="a", instance="n1"}', values: 0x19 1x20 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="kafka_group_lagging", severity="warning", scope="application"}', values: 1x40 }
    promql_expr_test:
      - { expr: *firing, eval_time: 34m, exp_samples: [] }
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateKafkaGroupLagging", cluster="a"}' }
