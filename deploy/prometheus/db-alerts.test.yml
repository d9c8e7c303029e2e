# Tests of db-alerts.yml: promtool test rules deploy/prometheus/db-alerts.test.yml
#
# Each case lists all alerts that fire. There is one sample a minute; `1x9` is ten samples of 1.

rule_files:
  - db-alerts.yml

evaluation_interval: 1m

tests:
  - name: a takeover, a short lag and one lost process raise nothing
    interval: 1m
    input_series:
      - { series: 'quorate_outbox_relay_active{job="outbox-relay", instance="a", database="shop"}', values: 1x4 0x15 }
      - { series: 'quorate_outbox_relay_active{job="outbox-relay", instance="b", database="shop"}', values: 0x5 1x14 }
      - { series: 'quorate_outbox_relay_ready{job="outbox-relay", instance="b", database="shop"}', values: 1x20 }
      - { series: 'quorate_outbox_oldest_row_seconds{job="outbox-relay", instance="b", database="shop"}', values: 0x4 70 0x14 }
      - { series: 'up{job="outbox-relay", instance="a"}', values: 1x4 0x15 }
      - { series: 'up{job="outbox-relay", instance="b"}', values: 1x20 }
      - { series: 'quorate_resolver_ready{job="transaction-resolver", instance="a", database="shop"}', values: 0x20 }
      - { series: 'quorate_resolver_ready{job="transaction-resolver", instance="b", database="shop"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: rows wait
    interval: 1m
    input_series:
      - { series: 'quorate_outbox_oldest_row_seconds{job="outbox-relay", instance="a", database="shop"}', values: 90x9 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{alertname="QuorateOutboxLagging"}', value: 1 }]

  - name: a row blocks two relays in turn
    interval: 1m
    input_series:
      - { series: 'quorate_outbox_blocked{job="outbox-relay", instance="a", database="shop"}', values: 1 0 1 0 1 0 1 }
      - { series: 'quorate_outbox_blocked{job="outbox-relay", instance="b", database="shop"}', values: 0 1 0 1 0 1 0 }
      - { series: 'quorate_outbox_relay_active{job="outbox-relay", instance="a", database="shop"}', values: 0x6 }
      - { series: 'quorate_outbox_relay_active{job="outbox-relay", instance="b", database="shop"}', values: 0x6 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{alertname="QuorateOutboxBlocked"}', value: 1 }]

  - name: all relays fail
    interval: 1m
    input_series:
      - { series: 'quorate_outbox_relay_active{job="outbox-relay", instance="a", database="shop"}', values: 0x15 }
      - { series: 'quorate_outbox_relay_ready{job="outbox-relay", instance="a", database="shop"}', values: 0x15 }
      - { series: 'quorate_outbox_blocked{job="outbox-relay", instance="a", database="shop"}', values: 0x15 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ labels: '{alertname="QuorateOutboxNotRelayed"}', value: 1 }]

  - name: the second relay fails
    interval: 1m
    input_series:
      - { series: 'quorate_outbox_relay_active{job="outbox-relay", instance="a", database="shop"}', values: 1x15 }
      - { series: 'quorate_outbox_relay_active{job="outbox-relay", instance="b", database="shop"}', values: 0x15 }
      - { series: 'quorate_outbox_relay_ready{job="outbox-relay", instance="a", database="shop"}', values: 1x15 }
      - { series: 'quorate_outbox_relay_ready{job="outbox-relay", instance="b", database="shop"}', values: 0x15 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ labels: '{alertname="QuorateOutboxRelayFailing"}', value: 1 }]

  - name: parked rows are forgotten
    interval: 1m
    input_series:
      - { series: 'quorate_outbox_parked_rows{job="outbox-relay", instance="a", database="shop"}', values: 2x70 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples: [{ labels: '{alertname="QuorateOutboxRowsParked"}', value: 1 }]

  - name: the only resolver fails
    interval: 1m
    input_series:
      - { series: 'quorate_resolver_ready{job="transaction-resolver", instance="a", database="shop"}', values: 0x9 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="QuorateResolverFailing"}', value: 1 }]

  - name: a branch stays prepared
    interval: 1m
    input_series:
      - { series: 'quorate_resolver_oldest_in_doubt_seconds{job="transaction-resolver", instance="a", database="shop"}', values: 0+60x9 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="QuorateResolverBranchStuck"}', value: 1 }]

  - name: all resolvers are down
    interval: 1m
    input_series:
      - { series: 'up{job="transaction-resolver", instance="a"}', values: 0x9 }
      - { series: 'up{job="transaction-resolver", instance="b"}', values: 0x9 }
      - { series: 'up{job="outbox-relay", instance="a"}', values: 1x9 }
      - { series: 'up{job="other", instance="a"}', values: 0x9 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="QuorateDbDown"}', value: 1 }]
