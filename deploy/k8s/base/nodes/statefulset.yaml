apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: stan
  labels:
    app.kubernetes.io/name: stan
spec:
  serviceName: stan
  replicas: 1
  # Start all pods at once, because a new cluster forms only when all its nodes are running.
  # A rolling update can then stop a pod while another is not ready, so apply changes through deploy/k8s/upgrade.sh,
  # or use the update strategy OnDelete. See docs/operate/kubernetes.md.
  podManagementPolicy: Parallel
  # During a rolling restart, this gives clients time to reconnect before the next pod stops.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: stan
  template:
    metadata:
      labels:
        app.kubernetes.io/name: stan
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A leader transfers leadership within 2 s of SIGTERM, so no preStop hook is needed.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: stan
      containers:
        - name: stan
          image: nats-streaming-server:0.18.0
          imagePullPolicy: IfNotPresent
          args: ["-c", "/etc/stan-config/stan.conf"]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: POD_HOST
              value: $(POD_NAME).stan.$(POD_NAMESPACE).svc
            # With this, stan-admin needs no connection options in the pod.
            - name: STAN_SERVER_CONFIG
              value: /etc/stan-config/stan.conf
          ports:
            - name: client
              containerPort: 4222
            - name: routes
              containerPort: 6222
            - name: monitor
              containerPort: 8222
          # Allow ten minutes for opening the store.
          startupProbe:
            httpGet:
              path: /healthz?kind=live
              port: monitor
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet:
              path: /healthz?kind=live
              port: monitor
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Do not add `leader=1`: it fails on every pod during an election.
          readinessProbe:
            httpGet:
              path: /healthz?kind=ready
              port: monitor
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: config
              mountPath: /etc/stan-config
            - name: tls
              mountPath: /etc/stan-tls
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: config
          configMap:
            name: stan-config
        # The `tls` overlay uses this volume. It is empty if the secret does not exist.
        - name: tls
          secret:
            secretName: stan-tls
            optional: true
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            # The limits in stan.conf allow 100 GB. To choose or change the size, see docs/operate/kubernetes.md.
            storage: 10Gi
