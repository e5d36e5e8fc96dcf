{{- range $item := .Values.extraObjects }}
{{- /* Only a string is a template, so that a map can hold the braces of an alert rule. */}}
{{- if kindIs "string" $item }}
---
{{ tpl $item $ }}
{{- else }}
---
{{ merge (deepCopy $item) (dict "metadata" (dict "labels" (include "stan.commonLabels" $ | fromYaml))) | toYaml }}
{{- end }}
{{- end }}
