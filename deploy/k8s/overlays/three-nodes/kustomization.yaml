# Three nodes, each with an embedded NATS server. The cluster tolerates the failure of one node.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: nats-streaming
resources:
  - ../../base
configMapGenerator:
  - name: stan-config
    behavior: merge
    files:
      - nodes.conf
replicas:
  - name: stan
    count: 3
images:
  - name: nats-streaming-server
    newName: nats-streaming-server
    newTag: "0.18.0"
