{{- if (.Values.backup).schedule -}}
{{- $name := include "stan.name" . -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ trunc 45 $name }}-backup
  labels:
    {{- include "stan.jobLabels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels:
        {{- include "stan.jobLabels" . | nindent 8 }}
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            {{- include "stan.jobLabels" . | nindent 12 }}
        spec:
          # The store's locks work only between processes on the same machine.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels:
                      statefulset.kubernetes.io/pod-name: {{ $name }}-0
          {{- include "stan.job" . | nindent 10 }}
              # stan-admin runs as a child of the shell, because LMDB refuses a reader with the server's process ID, 1.
              command:
                - sh
                - -ec
                - |
                  stan-admin backup "{{ $name }}.$(date -u +%Y%m%dT%H%M%SZ).backup" "$@"
                  ls -r {{ $name }}.*Z.backup | tail -n +{{ .Values.backup.keep | default 7 | add1 }} | xargs rm -f
                  ls -l
                - backup
              args:
                - --dir={{ .Values.store.file.path }}
                {{- if include "stan.clustered" . }}
                {{- range until (int .Values.stan.replicas) }}
                - --monitoring=http://{{ $name }}-{{ . }}.{{ $name }}:8222
                {{- end }}
                {{- end }}
{{- end }}
