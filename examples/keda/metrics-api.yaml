# Runs one worker for every `targetValue` unfinished jobs, up to `maxReplicaCount` workers.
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
        # The path ends with the channel and the service. Do not pass them as query parameters, which KEDA drops when it
        # polls all pods. KEDA decodes the path once, so percent-encode %, ? and # twice: "a?b" becomes a%253Fb.
        # Keep ".svc": without it, KEDA reads the port as a part of the namespace.
        url: http://stan.nats-streaming.svc:8222/streaming/servicez/jobs/orders:workers
        valueLocation: unfinished
        targetValue: "10"
        # The Service includes standbys and pods that are not ready. KEDA polls all pods and ignores those that fail.
        aggregateFromKubeServiceEndpoints: "true"
        aggregationType: max
