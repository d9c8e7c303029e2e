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
