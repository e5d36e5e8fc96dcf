# The base of the three cluster groups. Each one adds its name and its nodes.conf.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: nats-streaming
resources:
  - ../../../base/nodes
configMapGenerator:
  - name: stan-config
    behavior: merge
    files:
      - stan.conf
      - routes.conf
replicas:
  - name: stan
    count: 3
