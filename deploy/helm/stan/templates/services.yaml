# DNS names for the pods. They resolve before the pods are ready, so that the nodes can connect to each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "stan.name" . }}
  labels:
    {{- include "stan.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "stan.selector" . | nindent 4 }}
  ports:
    {{- if not .Values.stan.nats.url }}
    - name: client
      port: 4222
      targetPort: client
    - name: routes
      port: 6222
      targetPort: routes
    {{- end }}
    - name: monitor
      port: 8222
      targetPort: monitor
{{- if not .Values.stan.nats.url }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "stan.name" . }}-client
  labels:
    {{- include "stan.labels" . | nindent 4 }}
    app.kubernetes.io/component: client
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
{{- end }}
