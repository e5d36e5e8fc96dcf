apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: stan
  labels:
    app.kubernetes.io/name: stan
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: stan
      app.kubernetes.io/component: nodes
  endpoints:
    - port: monitor
      path: /metrics
      # Dashboards for prometheus-nats-exporter select a server by the address in this label.
      metricRelabelings:
        - sourceLabels: [__name__, instance]
          regex: (?:nss|gnatsd)_.+;(.+)
          targetLabel: server_id
          replacement: http://$1
