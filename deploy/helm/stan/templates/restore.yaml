{{- /* These objects are for `helm template --show-only`, in runbooks that do not use deploy/k8s/restore.sh. */ -}}
{{- if (.Values.backup).restore -}}
{{- if not .Values.store.volume.persistentVolumeClaim -}}
{{ include "stan.merged" (list (include "stan.restoreClaim" .) .Values.store.volume.merge) }}
---
{{ end -}}
{{ include "stan.merged" (list (include "stan.restoreJob" .) (.Values.backup.restoreJob).merge) }}
{{- end }}

{{- define "stan.restoreClaim" -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "stan.claim" . }}
  labels:
    {{- include "stan.selector" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "stan.claimSpec" . | nindent 2 }}
{{- end }}

{{- define "stan.restoreJob" -}}
{{- $name := include "stan.name" . -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  labels:
    {{- include "stan.jobLabels" . | nindent 4 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "stan.jobLabels" . | nindent 8 }}
    spec:
      {{- with (.Values.affinity).nodeAffinity }}
      # The new volume must be created where the server may run.
      affinity:
        nodeAffinity:
          {{- toYaml . | nindent 10 }}
      {{- end }}
      {{- include "stan.job" . | nindent 6 }}
          # The first argument is a file name or a pattern, of which the last match is restored.
          command: [stan-admin, restore, --last-match]
          args:
            - {{ quote .Values.backup.restore }}
            - --dir={{ .Values.store.file.path }}
            {{- if include "stan.clustered" . }}
            - --clustered
            - --node-id={{ $name }}-0
            - --log-path={{ .Values.store.cluster.logPath }}
            {{- end }}
{{- end }}
