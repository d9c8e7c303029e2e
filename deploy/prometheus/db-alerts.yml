# Alerts for relays and resolvers. docs/operations/relay.md has an entry for each, and db-alerts.test.yml a test.
#
# The name of a job contains "outbox-relay" or "transaction-resolver", and not "quorate", which marks nodes.
# Put the address of your copy of the repository before each `runbook_url`.

groups:
  - name: quorate-db
    rules:
      - alert: QuorateOutboxLagging
        expr: max by (job, cluster, database) (quorate_outbox_oldest_row_seconds) > 60
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: 'The oldest row of the outbox {{ $labels.database }} has waited for {{ $value | humanizeDuration }}.'
          runbook_url: docs/operations/relay.md#quorateoutboxlagging

      # The range bridges the turns of several relays.
      - alert: QuorateOutboxBlocked
        expr: max by (job, cluster, database) (max_over_time(quorate_outbox_blocked[1m])) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'A row blocks the outbox {{ $labels.database }}.'
          runbook_url: docs/operations/relay.md#quorateoutboxblocked

      - alert: QuorateOutboxNotRelayed
        expr: |
          max by (job, cluster, database) (max_over_time(quorate_outbox_relay_active[1m])) == 0
          unless max by (job, cluster, database) (max_over_time(quorate_outbox_blocked[1m])) == 1
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: 'No relay works on the outbox {{ $labels.database }}.'
          runbook_url: docs/operations/relay.md#quorateoutboxnotrelayed

      - alert: QuorateOutboxRelayFailing
        expr: |
          max_over_time(quorate_outbox_relay_ready[1m]) == 0
          and on (job, cluster, database) quorate_outbox_relay_active == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'The relay {{ $labels.instance }} could not take over the outbox {{ $labels.database }}.'
          runbook_url: docs/operations/relay.md#quorateoutboxrelayfailing

      - alert: QuorateOutboxRowsParked
        expr: max by (job, cluster, database) (quorate_outbox_parked_rows) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: 'The outbox {{ $labels.database }} has {{ $value }} parked rows.'
          runbook_url: docs/operations/relay.md#quorateoutboxrowsparked

      - alert: QuorateResolverFailing
        expr: max by (job, cluster, database) (max_over_time(quorate_resolver_ready[1m])) == 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: 'No resolver completes a round for the database {{ $labels.database }}.'
          runbook_url: docs/operations/relay.md#quorateresolverfailing

      # Unlike QuorateBranchInDoubt, this needs no node.
      - alert: QuorateResolverBranchStuck
        expr: max by (job, cluster, database) (quorate_resolver_oldest_in_doubt_seconds) > 120
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: 'A branch in the database {{ $labels.database }} has been prepared for {{ $value | humanizeDuration }}.'
          runbook_url: docs/operations/relay.md#quorateresolverbranchstuck

      - alert: QuorateDbDown
        expr: max by (job, cluster) (up{job=~".*(outbox-relay|transaction-resolver).*"}) == 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: 'No process of {{ $labels.job }} answers scrapes.'
          runbook_url: docs/operations/relay.md#quoratedbdown
