{{- if and (eq .Values.store.type "sql") .Values.store.sql.source -}}
{{ include "stan.merged" (list (include "stan.sqlSecret" .) (.Values.sqlSecret).merge) }}
{{- end }}
{{- if include "stan.login" . | fromJson }}
---
{{ include "stan.merged" (list (include "stan.loginSecret" .) (.Values.loginSecret).merge) }}
{{- end }}

{{- define "stan.sqlSecret" -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "stan.name" . }}-sql-source
  labels:
    {{- include "stan.labels" . | nindent 4 }}
stringData:
  {{- range $number, $part := (include "stan.source" . | fromJson).parts }}
  {{ $number | quote }}: {{ toRawJson $part }}
  {{- end }}
{{- end }}

{{- define "stan.loginSecret" -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "stan.name" . }}-nats-login
  labels:
    {{- include "stan.labels" . | nindent 4 }}
stringData:
  # The values are quoted twice, because the configuration file parses the variables that it refers to.
  {{- range $key, $value := include "stan.login" . | fromJson }}
  {{ $key }}: {{ toRawJson $value | toRawJson }}
  {{- end }}
{{- end }}
