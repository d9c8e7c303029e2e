# The cases of alerts.test.yml that span hours or days. One evaluation an hour keeps them fast.

rule_files:
  - alerts.yml

evaluation_interval: 1h

tests:
  - name: after a day without any target, the alert continues
    interval: 1h
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1 stale }
    promql_expr_test:
      - expr: &firing group without (job, alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateTargetsVanished", cluster="a"}' }
      - expr: *firing
        eval_time: 26h
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateTargetsVanished"}' }

  - name: scrubs skip one node; another restarts, and a third is alone
    interval: 1h
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x75 }
      - { series: 'up{job="quorate", cluster="a", instance="n2"}', values: 1x75 }
      - { series: 'quorate_scrub_verdicts_total{job="quorate", cluster="a", instance="n1"}', values: 1x75 }
      - { series: 'quorate_scrub_verdicts_total{job="quorate", cluster="a", instance="n2"}', values: 1x30 0 1x43 }
      - { series: 'quorate_scrub_verdicts_total{job="quorate", cluster="b", instance="m1"}', values: 0x75 }
      - { series: 'quorate_cluster_members{job="quorate", cluster="a", instance="n1", state="voter"}', values: 2x75 }
      - { series: 'quorate_cluster_members{job="quorate", cluster="a", instance="n2", state="voter"}', values: 2x75 }
      - { series: 'quorate_cluster_members{job="quorate", cluster="b", instance="m1", state="voter"}', values: 1x75 }
    promql_expr_test:
      - { expr: *firing, eval_time: 72h, exp_samples: [] }
      - expr: *firing
        eval_time: 73h
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateScrubOverdue", cluster="a", instance="n1"}' }

  - name: a backup counts after its node has restarted, and a new cluster has time for its first
    interval: 1h
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x35 }
      - { series: 'quorate_backup_sent_timestamp_seconds{job="quorate", cluster="a", instance="n1"}', values: 0x4 18000 0x29 }
      - { series: 'quorate_backup_sent_timestamp_seconds{job="quorate", cluster="a", instance="n2"}', values: 0x35 }
      - { series: 'quorate_backup_sent_timestamp_seconds{job="quorate", cluster="b", instance="m1"}', values: 0x35 }
    promql_expr_test:
      - { expr: *firing, eval_time: 26h, exp_samples: [] }
      - expr: *firing
        eval_time: 30h
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateBackupOverdue", cluster="b"}' }
      - expr: *firing
        eval_time: 33h
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateBackupOverdue", cluster="a"}' }
          - { value: 1, labels: '{alertname="QuorateBackupOverdue", cluster="b"}' }

  - name: an upgrade is not completed; other clusters may have other versions
    interval: 1h
    input_series:
      - { series: 'up{job="quorate", cluster="a", instance="n1"}', values: 1x90 }
      - { series: 'quorate_build_info{job="quorate", cluster="a", instance="n1", version="1"}', values: 1x90 }
      - { series: 'quorate_build_info{job="quorate", cluster="a", instance="n2", version="2"}', values: 1x90 }
      - { series: 'quorate_build_info{job="quorate", cluster="b", instance="m1", version="3"}', values: 1x90 }
    promql_expr_test:
      - { expr: *firing, eval_time: 5h, exp_samples: [] }
      - expr: *firing
        eval_time: 6h
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateMixedVersions", cluster="a"}' }
