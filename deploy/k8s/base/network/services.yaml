# DNS names for the pods, such as stan-0.stan. They resolve before the pods are ready, so that the nodes can connect to each other.
apiVersion: v1
kind: Service
metadata:
  name: stan
  labels:
    app.kubernetes.io/name: stan
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: stan
  # Without appProtocol, a service mesh waits for the client's first bytes, while a NATS client waits for the server's.
  ports:
    - name: client
      port: 4222
      targetPort: client
      appProtocol: tcp
    - name: routes
      port: 6222
      targetPort: routes
      appProtocol: tcp
    - name: monitor
      port: 8222
      targetPort: monitor
---
# Applications connect to nats://stan-client.nats-streaming:4222
apiVersion: v1
kind: Service
metadata:
  name: stan-client
  labels:
    app.kubernetes.io/name: stan
    app.kubernetes.io/component: client
spec:
  selector:
    app.kubernetes.io/name: stan
  ports:
    - name: client
      port: 4222
      targetPort: client
      appProtocol: tcp
