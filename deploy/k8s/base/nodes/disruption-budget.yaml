# Draining machines evicts at most one pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: stan
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: stan
