{{- if (.Values.backup).schedule -}}
{{ include "stan.merged" (list (include "stan.cronJob" .) (.Values.backup.cronJob).merge) }}
{{- end }}

{{- define "stan.cronJob" -}}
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
      # Only a pod that was killed is retried. A backup that may be incomplete exits with 1, and each retry would add a file.
      podFailurePolicy:
        rules:
          - action: FailJob
            onExitCodes: {containerName: stan-admin, operator: In, values: [1]}
      # A Job whose pod cannot start would otherwise block all later ones.
      activeDeadlineSeconds: 72000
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
              # These options are not in `args`, which a `merge` may replace.
              command:
                - stan-admin
                - backup
                - --into=.
                - --prefix={{ $name }}
                - --keep={{ .Values.backup.keep | default 7 | int }}
                {{- if .Values.backup.withoutStreams }}
                - --without-streams
                {{- end }}
              args:
                - --dir={{ .Values.store.file.path }}
                {{- if include "stan.clustered" . }}
                {{- range until (int .Values.stan.replicas) }}
                - --monitoring=http://{{ $name }}-{{ . }}.{{ $name }}:8222
                {{- end }}
                {{- end }}
{{- end }}
