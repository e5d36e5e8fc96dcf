# The nodes of one cluster.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: nats-streaming
resources:
  - statefulset.yaml
  - disruption-budget.yaml
# kustomize appends a content hash to the ConfigMap's name, so a configuration change triggers a rolling restart.
configMapGenerator:
  - name: stan-config
    files:
      - stan.conf
      - nats.conf
