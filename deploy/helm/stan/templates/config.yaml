{{- include "stan.refuse" . -}}
{{ include "stan.merged" (list (include "stan.configMap" .) (.Values.configMap).merge) }}

{{- define "stan.configMap" -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "stan.name" . }}-config
  labels:
    {{- include "stan.labels" . | nindent 4 }}
data:
  stan.conf: |
    {{- include "stan.configuration" . | nindent 4 }}
  {{- if .Values.store.backup.enabled }}
  archive: |
    {{- .Values.store.backup.backupScript | nindent 4 }}
  {{- end }}
{{- end }}
