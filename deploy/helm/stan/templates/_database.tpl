{{/*
Splits store.sql.source into its literal parts and the $(NAME) reference after each part, and returns both lists as JSON. Only the
literal parts are stored in a secret, because Kubernetes does not expand references inside secrets.
*/}}
{{- define "stan.source" -}}
{{- $reference := "\\$\\([-._A-Za-z0-9]+\\)" -}}
{{- $source := .Values.store.sql.source | default "" -}}
{{- dict "parts" (regexSplit $reference $source -1) "references" (append (regexFindAll $reference $source -1) "") | toJson -}}
{{- end -}}

{{/* The environment variables that assemble the data source. SQL_SOURCE is a parenthesised NATS block string, so nothing needs escaping. */}}
{{- define "stan.database" -}}
{{- $source := include "stan.source" . | fromJson -}}
{{- $secret := .Values.store.sql.secret -}}
{{- $value := "" -}}
{{- range $number, $_ := $source.parts }}
- name: SQL_SOURCE_{{ $number }}
  valueFrom:
    secretKeyRef:
      {{- toYaml ($secret | default (dict "name" (printf "%s-sql-source" (include "stan.name" $)) "key" (toString $number))) | nindent 6 }}
{{- $value = printf "%s$(SQL_SOURCE_%d)%s" $value $number (index $source.references $number) }}
{{- end }}
- name: SQL_SOURCE
  value: {{ printf "(%s\n)" $value | toRawJson }}
{{- end -}}
