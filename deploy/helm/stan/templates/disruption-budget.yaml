{{- /* The value is absent after `helm upgrade --reuse-values` from a chart without it. */ -}}
{{- if dig "enabled" true (.Values.podDisruptionBudget | default dict) -}}
{{ include "stan.merged" (list (include "stan.disruptionBudget" .) (.Values.podDisruptionBudget).merge) }}
{{- end }}

{{- define "stan.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "stan.name" . }}
  labels:
    {{- include "stan.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "stan.selector" . | nindent 6 }}
{{- end }}
