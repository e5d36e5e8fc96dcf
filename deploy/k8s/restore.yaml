# Restores stan-0 from the claim `stan-backups` into a new volume. restore.sh does this without a manifest.
# Give the claim the size and storage class of your StatefulSet's claims, and the Job the same image and key as verify.yaml.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-stan-0
  labels:
    app.kubernetes.io/name: stan
spec:
  accessModes: ["ReadWriteOnce"]
  resources:
    requests:
      storage: 10Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: stan-restore
  labels:
    app.kubernetes.io/name: stan-backup
spec:
  backoffLimit: 0
  template:
    spec:
      automountServiceAccountToken: false
      restartPolicy: Never
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-stan-0}}
        - {name: backups, persistentVolumeClaim: {claimName: stan-backups}}
      containers:
        - name: stan-admin
          image: nats-streaming-server:0.18.0
          resources:
            requests: {cpu: 50m, memory: 96Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: ["ALL"]}
          workingDir: /backups
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: backups, mountPath: /backups}
          # The first argument is a file name or a pattern, of which the last match is restored.
          command: [stan-admin, restore, --last-match]
          args:
            - stan.*Z.backup
            - --dir=/data/store
            - --clustered
            - --node-id=stan-0
            - --log-path=/data/log
