# Provisions the Grafana dashboards from a directory.
apiVersion: 1
providers:
  - name: nats-streaming
    type: file
    options:
      path: /var/lib/grafana/dashboards
