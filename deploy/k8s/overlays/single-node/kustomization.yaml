# A one-node cluster, which other nodes can join later. See docs/operate/kubernetes.md.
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
images:
  - name: nats-streaming-server
    newName: nats-streaming-server
    newTag: "0.18.0"
