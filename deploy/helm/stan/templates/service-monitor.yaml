{{- if (.Values.exporter.serviceMonitor).enabled -}}
{{ include "stan.merged" (list (include "stan.serviceMonitor" .) .Values.exporter.serviceMonitor.merge) }}
{{- end }}

{{- define "stan.serviceMonitor" -}}
{{- with .Values.exporter.serviceMonitor -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "stan.name" $ }}
  {{- with .namespace }}
  namespace: {{ . }}
  {{- end }}
  labels:
    {{- mergeOverwrite (include "stan.labels" $ | fromYaml) (.labels | default dict) | toYaml | nindent 4 }}
  {{- with .annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  namespaceSelector:
    matchNames: [{{ $.Release.Namespace | quote }}]
  selector:
    matchLabels:
      {{- include "stan.selector" $ | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: monitor
      path: /metrics
      {{- with .interval }}
      interval: {{ . }}
      {{- end }}
      {{- with .scrapeTimeout }}
      scrapeTimeout: {{ . }}
      {{- end }}
      # Dashboards for prometheus-nats-exporter select a server by the address in this label.
      metricRelabelings:
        - sourceLabels: [__name__, instance]
          regex: (?:nss|gnatsd)_.+;(.+)
          targetLabel: server_id
          replacement: http://$1
{{- end }}
{{- end }}
