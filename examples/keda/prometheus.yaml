# An alternative to metrics-api.yaml. If Prometheus scrapes several clusters, add a label such as namespace to the query.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: workers
spec:
  scaleTargetRef:
    name: workers
  minReplicaCount: 0
  maxReplicaCount: 20
  pollingInterval: 10
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus-operated.monitoring.svc:9090
        query: max(stan_service_unfinished_messages{channel="jobs",durable="orders:workers"})
        threshold: "10"
        ignoreNullValues: "false"  # otherwise a missing series counts as 0 and stops all workers
