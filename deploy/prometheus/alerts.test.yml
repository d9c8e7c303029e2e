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
      - expr: &firing group without (job, alertstate, severity, scope) (ALERTS{alertstate="firing"})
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
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="no_leader", severity="critical", scope="cluster"}', values: 0x4 1x15 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="node_down", severity="warning", scope="cluster"}', values: 0x4 2x15 }
      - { series: 'up{job="quorate", cluster="b", instance="m1"}', values: 1x20 }
      - { series: 'quorate_problems{job="quorate", cluster="b", instance="m1", code="no_leader", severity="critical", scope="cluster"}', values: 0x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 6m, exp_samples: [] }
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateClusterProblem", cluster="a", code="no_leader"}' }
      - expr: *firing
        eval_time: 18m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateClusterProblem", cluster="a", code="no_leader"}' }
          - { value: 1, labels: '{alertname="QuorateNodeDown", cluster="a", instance="n2"}' }
          - { value: 1, labels: '{alertname="QuorateNodeDown", cluster="a", instance="n3"}' }
    alert_rule_test:
      - alertname: QuorateClusterProblem
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: quorate, cluster: a, code: no_leader, scope: cluster, severity: critical }
            exp_annotations:
              summary: a has the problem no_leader; `quorate status` names its objects.
              runbook_url: docs/operations/runbook.md#quoratenoleader

  - name: a leader without commits pages also across elections, unless its quorum is back soon
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x12 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="no_commits", severity="critical", scope="cluster"}', values: 0 1 0x3 1 0 1 0 1x2 }
    promql_expr_test:
      - { expr: *firing, eval_time: 3m, exp_samples: [] }
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateClusterProblem", cluster="a", code="no_commits"}' }

  - name: a node that is cut off is one ticket, and its old state counts for nothing
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x12 }
      - { series: 'up{job="quorate", cluster="a", instance="n2"}', values: 1x12 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="no_leader", severity="critical", scope="cluster"}', values: 1x12 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="shard_unserved", severity="critical", scope="application"}', values: 1x12 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n2", code="no_leader", severity="critical", scope="cluster"}', values: 0x12 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n2", code="node_down", severity="warning", scope="cluster"}', values: 1x12 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateWarning", cluster="a", code="node_down"}' }

  - name: a critical problem of an application pages once for all nodes, unless it ends soon
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x12 }
      - { series: 'up{job="quorate", cluster="a", instance="n2"}', values: 1x12 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="branch_in_doubt", severity="critical", scope="application"}', values: 0 1 1 0 1x4 0x3 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n2", code="branch_in_doubt", severity="critical", scope="application"}', values: 0 1 1 0 1x4 0x3 }
    promql_expr_test:
      - { expr: *firing, eval_time: 3m, exp_samples: [] }
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateApplicationProblem", cluster="a", code="branch_in_doubt"}' }
      - { expr: *firing, eval_time: 9m, exp_samples: [] }

  - name: a notice causes no alert until it has become a warning
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="overloaded", severity="notice", scope="cluster"}', values: 1x9 0x10 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n1", code="overloaded", severity="warning", scope="cluster"}', values: _x10 1x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateWarning", cluster="a", code="overloaded"}' }

  - name: a rolling restart with 4 minutes for each node and one scrape without a leader causes no alert
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1 0x3 1x9 }
      - { series: 'up{job="quorate", cluster="a", instance="n2"}', values: 1x4 0x3 1x5 }
      - { series: 'up{job="quorate", cluster="a", instance="n3"}', values: 1x14 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n3", code="no_leader", severity="critical", scope="cluster"}', values: 0 1 0x12 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n3", code="node_down", severity="warning", scope="cluster"}', values: 0 1x7 0x5 }
      - { series: 'quorate_problems{job="quorate", cluster="a", instance="n3", code="mixed_versions", severity="notice", scope="cluster"}', values: 0x4 1x9 }
    promql_expr_test:
      - { expr: *firing, eval_time: 3m, exp_samples: [] }
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - { expr: *firing, eval_time: 8m, exp_samples: [] }
      - { expr: *firing, eval_time: 14m, exp_samples: [] }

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
