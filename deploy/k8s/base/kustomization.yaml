# The base of the overlays. It cannot be applied directly, because an overlay must add nodes.conf.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: nats-streaming
resources:
  - network
  - nodes
