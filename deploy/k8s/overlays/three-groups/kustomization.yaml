# Three cluster groups that partition the channels, on three machines. See docs/operate/groups/README.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: nats-streaming
resources:
  - ../../base/network
  - eu
  - us
  - asia
images:
  - name: nats-streaming-server
    newName: nats-streaming-server
    newTag: "0.18.0"
