# Runs one worker for every 10 unfinished jobs.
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
    - type: metrics-api
      metadata:
        # Keep ".svc": without it, KEDA reads the port as a part of the namespace.
        url: http://stan.nats-streaming.svc:8222/streaming/servicez/jobs/orders:workers
        valueLocation: unfinished
        targetValue: "10"
        # The Service includes standbys and pods that are not ready. KEDA polls all pods and ignores those that fail.
        aggregateFromKubeServiceEndpoints: "true"
        aggregationType: max
