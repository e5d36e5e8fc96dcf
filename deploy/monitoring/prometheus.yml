# Prometheus scrapes the three nodes of docker-compose.yml and evaluates the alert rules in this directory.
# Check it with: promtool check config prometheus.yml
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - prometheus-rules.yml

scrape_configs:
  - job_name: nats-streaming
    metrics_path: /metrics
    # subs=0 omits the per-subscription series, which disables the alerts StanSubscriptionStalled, StanMessageUnacknowledged,
    # StanDurablePaused and StanMessagesLost. Use it if you have many thousands of subscriptions, or many short-lived ones.
    params:
      subs: ["1"]
    static_configs:
      - targets:
          - node-1:8222
          - node-2:8222
          - node-3:8222
    # Dashboards for prometheus-nats-exporter select a server by the address in the label server_id. /metrics reports an ID
    # that changes at every start, so replace it with the address.
    metric_relabel_configs:
      - source_labels: [__name__, instance]
        regex: "(?:nss|gnatsd)_.+;(.+)"
        target_label: server_id
        replacement: "http://$1"
