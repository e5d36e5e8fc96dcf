{{- /* This Job is for `helm template --show-only`, in runbooks that do not use deploy/k8s/restore.sh. */ -}}
{{- if (.Values.backup).verify -}}
{{- $job := include "stan.merged" (list (include "stan.verifyJob" .) (.Values.backup.restoreJob).merge) | fromYaml -}}
{{- /* Merged `args` are those of the restore Job. Only the first one, the file, applies here. */ -}}
{{- $container := first $job.spec.template.spec.containers -}}
{{- if and $container.args (eq (first $container.command) "stan-admin") -}}
{{- $_ := set $container "args" (slice $container.args 0 1) -}}
{{- end -}}
{{ toYaml $job }}
{{- end }}

{{- define "stan.verifyJob" -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "stan.name" . }}-verify
  labels:
    {{- include "stan.jobLabels" . | nindent 4 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "stan.jobLabels" . | nindent 8 }}
    spec:
      {{- /* The data claim may be lost, or attached to another machine. */}}
      {{- include "stan.job" (merge (dict "withoutData" true) .) | nindent 6 }}
          command: [stan-admin, verify, --list]
          args:
            - {{ quote .Values.backup.verify }}
{{- end }}
