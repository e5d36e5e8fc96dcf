# The workers. KEDA sets the number of replicas.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: workers
spec:
  selector:
    matchLabels:
      app: workers
  template:
    metadata:
      labels:
        app: workers
    spec:
      terminationGracePeriodSeconds: 60  # longer than the longest job
      containers:
        - name: worker
          # Your program. It subscribes to "jobs" with the durable name "orders" and the queue group "workers".
          image: example.com/worker:1
          env:
            - name: NATS_URL
              value: nats://stan-client.nats-streaming:4222
            - name: STAN_CLUSTER
              value: stan
            - name: CLIENT_ID  # a process ID would be the same in every pod
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
