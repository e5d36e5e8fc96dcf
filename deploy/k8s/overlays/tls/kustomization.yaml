# Three nodes with TLS for clients and between nodes. The secret `stan-tls` holds the certificate. See docs/operate/kubernetes.md.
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
