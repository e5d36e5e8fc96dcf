# Allows clients from anywhere and routes only from the nodes. The monitoring port has no authentication, so it is open only to
# this namespace and the namespace `monitoring`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: stan
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: stan
  policyTypes: ["Ingress"]
  ingress:
    - ports:
        - port: client
    - ports:
        - port: routes
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: stan
    - ports:
        - port: monitor
      from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
