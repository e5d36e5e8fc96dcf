{{- if include "stan.ownsClaim" . -}}
{{ include "stan.merged" (list (include "stan.formerClaim" .) .Values.store.volume.merge) }}
{{- end }}

{{- define "stan.formerClaim" -}}
# The former chart created this claim. Helm would delete it, with its data, if this chart did not list it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "stan.claim" . }}
  labels:
    {{- include "stan.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "stan.claimSpec" . | nindent 2 }}
{{- end }}
