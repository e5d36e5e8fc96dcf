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
      # Only a pod that was killed is retried. A backup that may be incomplete exits with 1, and each retry would add a file.
      podFailurePolicy:
        rules:
          - action: FailJob
            onExitCodes: {containerName: stan-admin, operator: In, values: [1]}
      # A Job whose pod cannot start would otherwise block all later ones.
      activeDeadlineSeconds: 72000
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
              command:
                - stan-admin
                - backup
                - --into=.
                - --prefix=stan
                - --keep=7
                # A backup fails if a restore would lose streams or consumers of the embedded JetStream.
                # Add this once you back them up separately:
                # - --without-streams
              args:
                - --dir=/data/store
                - --monitoring=http://stan-0.stan:8222
                - --monitoring=http://stan-1.stan:8222
                - --monitoring=http://stan-2.stan:8222
