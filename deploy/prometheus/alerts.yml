# Alerts for Quorate. docs/operations/runbook.md has an entry for each, and *.test.yml a test.
#
# A cluster is the targets with the same labels `job` and `cluster`; one of them is enough, and the
# name of the job contains "quorate". Severity `critical` is meant to page, `warning` to open a ticket.
# Put the address of your copy of the repository before each `runbook_url`.

groups:
  # The nodes find their problems themselves. The label `code` says which one it is.
  - name: quorate-problems
    rules:
      # A node that is cut off lists no leader, and has an old state. It counts only if no node has a leader.
      - record: cluster:quorate_problems:max
        expr: |
          max by (job, cluster, code, severity, scope) (
            quorate_problems
            unless on (job, cluster, instance) (
              quorate_problems{code="no_leader"} > 0 and on (job, cluster) quorate_problems{code="no_leader"} == 0
            )
          )

      # The range bridges the elections between leaders that fail in the same way.
      - alert: QuorateClusterProblem
        expr: max_over_time(cluster:quorate_problems:max{severity="critical", scope="cluster"}[1m]) > 0
        for: 2m
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has the problem {{ $labels.code }}; `quorate status` names its objects.'
          runbook_url: 'docs/operations/runbook.md#quorate{{ reReplaceAll "_" "" $labels.code }}'

      # A resolver ends the branch of a crashed client within a minute, and reports that within 30 seconds.
      - alert: QuorateApplicationProblem
        expr: cluster:quorate_problems:max{severity="critical", scope="application"} > 0
        for: 2m
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has the problem {{ $labels.code }}; `quorate status` names its objects.'
          runbook_url: 'docs/operations/runbook.md#quorate{{ reReplaceAll "_" "" $labels.code }}'

      # QuorateNodeDown times each node that does not answer scrapes, so a rolling restart causes no alert.
      - alert: QuorateWarning
        expr: |
          cluster:quorate_problems:max{severity="warning"} > 0
          unless (cluster:quorate_problems:max{code="node_down"} and on (job, cluster) up{job=~".*quorate.*"} == 0)
        for: 5m
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has the problem {{ $labels.code }}; `quorate status` names its objects.'
          runbook_url: 'docs/operations/runbook.md#quorate{{ reReplaceAll "_" "" $labels.code }}'

  # No node can know whether Prometheus reaches it, or which targets Prometheus has.
  - name: quorate-scrapes
    rules:
      - alert: QuorateClusterDown
        expr: max by (job, cluster) (up{job=~".*quorate.*"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'No node of {{ or $labels.cluster $labels.job }} answers scrapes.'
          runbook_url: docs/operations/runbook.md#quorateclusterdown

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

      - alert: QuorateMemberNotScraped
        expr: |
          max by (job, cluster) (sum without (state) (quorate_cluster_members{state=~"voter|learner"}))
          > count by (job, cluster) (up{job=~".*quorate.*"})
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has {{ $value }} members, and Prometheus has fewer targets.'
          runbook_url: docs/operations/runbook.md#quoratemembernotscraped

      - alert: QuorateSeveralLeaders
        expr: sum by (job, cluster) (quorate_raft_role{role="leader"}) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.cluster $labels.job }} has {{ $value }} leaders; its targets belong to different clusters.'
          runbook_url: docs/operations/runbook.md#quorateseveralleaders
