# Lists the backups in the claim `stan-backups`, and verifies one. restore.sh does this without a manifest.
# Give the Job your image, and NATS_STREAMING_ENCRYPTION_KEY if the data is encrypted.
apiVersion: batch/v1
kind: Job
metadata:
  name: stan-verify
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
            - {name: backups, mountPath: /backups}
          command: [stan-admin, verify, --list]
          args:
            # Replace this with the name of one file. A pattern only lists the backups.
            - stan.*Z.backup
