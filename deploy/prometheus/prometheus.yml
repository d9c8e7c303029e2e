# Scrapes the nodes of `quorate up` and evaluates the alerts. See docs/operations/observability.md.
#
#   prometheus --config.file deploy/prometheus/prometheus.yml

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["127.0.0.1:9093"]

scrape_configs:
  # The alerts expect a name that contains "quorate".
  - job_name: quorate

    # One entry for each cluster, with the admin address of every node. Never a load balancer.
    static_configs:
      - targets: ["127.0.0.1:7421", "127.0.0.1:7422", "127.0.0.1:7423"]
        labels:
          cluster: main

    # If permissions are enforced, only a token gets the series of consumer groups and namespaces.
    # The alerts then count only the problems that its user may see.
    # authorization:
    #   credentials_file: /etc/prometheus/quorate.token

    # For nodes with `admin_tls = true`.
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/quorate-ca.pem

    # On Kubernetes, instead of static_configs; Debian's build lacks this discovery.
    # kubernetes_sd_configs:
    #   - role: pod
    # relabel_configs:
    #   - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name, __meta_kubernetes_pod_container_port_name]
    #     regex: quorate;admin
    #     action: keep
    #   - source_labels: [__meta_kubernetes_namespace]
    #     target_label: cluster
    #   - source_labels: [__meta_kubernetes_pod_name]
    #     target_label: instance

  # For `quorate saga run --metrics-listen`. Runners are no nodes, so this name lacks "quorate".
  # - { job_name: sagas, static_configs: [{ targets: ["127.0.0.1:7493"], labels: { cluster: main } }] }
