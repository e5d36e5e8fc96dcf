# The namespace, services and network policy, which all cluster groups share.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: nats-streaming
resources:
  - namespace.yaml
  - services.yaml
  - network-policy.yaml
