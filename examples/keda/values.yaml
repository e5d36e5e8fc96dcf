# Values for the Helm chart. keep_for makes the service known before its first worker has subscribed.
store:
  limits:
    channels:
      jobs: {remove_acked: true, refuse_when_full: true, keep_for: ["orders:workers"]}
networkPolicy:
  # This list replaces the chart's, so it repeats the two default entries.
  monitoring:
    - podSelector: {}
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: keda
