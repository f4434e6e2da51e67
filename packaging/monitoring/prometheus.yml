# An example of a Prometheus configuration for one cluster. The addresses are those of `metrics_listen`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # Every broker. The rules treat the targets of one job as one cluster.
  - job_name: milepost
    static_configs:
      - targets: ["broker-1:9292", "broker-2:9292", "broker-3:9292"]

  # Topics and the lag of groups. Any broker returns them for the whole cluster, so this job has a single target: a load
  # balancer or a DNS name for all ready brokers.
  - job_name: milepost-cluster
    metrics_path: /metrics/cluster
    scrape_interval: 30s
    static_configs:
      - targets: ["brokers:9292"]
