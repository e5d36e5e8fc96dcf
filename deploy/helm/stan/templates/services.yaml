{{ include "stan.merged" (list (include "stan.headlessService" .) (.Values.headlessService).merge) }}
{{- if not .Values.stan.nats.url }}
---
{{ include "stan.merged" (list (include "stan.service" .) .Values.service.merge) }}
{{- end }}

{{- define "stan.headlessService" -}}
# DNS names for the pods. They resolve before the pods are ready, so that the nodes can connect to each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "stan.name" . }}
  labels:
    {{- set (include "stan.labels" . | fromYaml) "app.kubernetes.io/component" "nodes" | toYaml | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "stan.selector" . | nindent 4 }}
  # Without appProtocol, a service mesh waits for the client's first bytes, while a NATS client waits for the server's.
  ports:
    {{- if not .Values.stan.nats.url }}
    - name: client
      port: 4222
      targetPort: client
      appProtocol: tcp
    - name: routes
      port: 6222
      targetPort: routes
      appProtocol: tcp
    {{- end }}
    - name: monitor
      port: 8222
      targetPort: monitor
{{- end }}

{{- define "stan.service" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "stan.name" . }}-client
  labels:
    {{- set (include "stan.labels" . | fromYaml) "app.kubernetes.io/component" "client" | toYaml | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "stan.selector" . | nindent 4 }}
  ports:
    - name: client
      port: 4222
      targetPort: client
      appProtocol: tcp
{{- end }}
