{{- if and (eq .Values.store.type "sql") .Values.store.sql.source -}}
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
{{- with include "stan.login" . | fromJson }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "stan.name" $ }}-nats-login
  labels:
    {{- include "stan.labels" $ | nindent 4 }}
stringData:
  # The values are quoted twice, because the configuration file parses the variables that it refers to.
  {{- range $key, $value := . }}
  {{ $key }}: {{ toRawJson $value | toRawJson }}
  {{- end }}
{{- end }}
