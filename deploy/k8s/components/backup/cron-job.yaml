apiVersion: batch/v1
kind: CronJob
metadata:
  name: stan-backup
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels:
        app.kubernetes.io/name: stan-backup
    spec:
      backoffLimit: 2
      template:
        spec:
          # The store's locks work only between processes on the same machine.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels:
                      statefulset.kubernetes.io/pod-name: stan-0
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
              image: nats-streaming-server:0.8.0
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: ["ALL"]}
              workingDir: /backups
              volumeMounts:
                - {name: data, mountPath: /data}
                - {name: backups, mountPath: /backups}
              # stan-admin runs as a child of the shell, because LMDB refuses a reader with the server's process ID, 1.
              command:
                - sh
                - -ec
                - |
                  stan-admin backup "stan.$(date -u +%Y%m%dT%H%M%SZ).backup" "$@"
                  ls -r stan.*Z.backup | tail -n +8 | xargs rm -f
                  ls -l
                - backup
              args:
                - --dir=/data/store
                - --monitoring=http://stan-0.stan:8222
                - --monitoring=http://stan-1.stan:8222
                - --monitoring=http://stan-2.stan:8222
