# For a Helm release that the original's `stan` chart installed. Pass this file before your own values in every upgrade,
# and use the drop-in image. See docs/operate/kubernetes.md.

# Keep what Kubernetes cannot change: the StatefulSet's selector, its volume claims and the order in which its pods start.
formerChart: true

# The rest of this file restores the former chart's defaults.
store:
  cluster: {enabled: false}
  volume: {storageSize: 1Gi}
networkPolicy: {enabled: false}
resources:
  requests: {cpu: null, memory: null}

# The server must run as the user who owns the existing files.
securityContext: {runAsNonRoot: null, runAsUser: null, runAsGroup: null, fsGroup: null}
stan:
  securityContext: {capabilities: null}
  auth: {enabled: false}

# A pod starts only when the previous one is ready, so readiness cannot depend on a quorum.
readinessProbe:
  httpGet: {path: /streaming/serverz}
livenessProbe:
  enabled: false
  probe:
    httpGet: {path: /, port: monitor}
    timeoutSeconds: 2

# The server exposes the exporter's metrics on its monitoring port.
podAnnotations:
  prometheus.io/scrape: "true"
  prometheus.io/port: "8222"
  prometheus.io/path: /metrics
