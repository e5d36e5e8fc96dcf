# Three nodes that use the external NATS server given in nats.conf. Applications connect to the same NATS server.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: nats-streaming
resources:
  - ../three-nodes
configMapGenerator:
  - name: stan-config
    behavior: merge
    files:
      - nats.conf
      - nodes.conf
patches:
  - patch: |-
      apiVersion: v1
      kind: Service
      metadata:
        name: stan-client
      $patch: delete
