{{- if .Values.networkPolicy.enabled -}}
{{ include "stan.merged" (list (include "stan.networkPolicy" .) .Values.networkPolicy.merge) }}
{{- end }}

{{- define "stan.networkPolicy" -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "stan.name" . }}
  labels:
    {{- include "stan.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "stan.selector" . | nindent 6 }}
  policyTypes: ["Ingress"]
  ingress:
    {{- if not .Values.stan.nats.url }}
    - ports:
        - port: client
        {{- range include "stan.otherClientPorts" . | splitList " " | compact }}
        - port: {{ . }}
        {{- end }}
      {{- with .Values.networkPolicy.clients }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports:
        - port: routes
      from:
        - podSelector:
            matchLabels:
              {{- if .Values.cluster.extraRoutes }}
              app.kubernetes.io/name: {{ .Chart.Name }}
              {{- else }}
              {{- include "stan.selector" . | nindent 14 }}
              {{- end }}
    {{- end }}
    {{- if (.Values.backup).schedule }}
    - ports:
        - port: monitor
      from:
        - podSelector:
            matchLabels:
              {{- include "stan.jobSelector" . | nindent 14 }}
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - ports:
        - port: monitor
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
