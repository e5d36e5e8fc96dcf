{{- /* This Job is for `helm template --show-only`: see docs/operate/kubernetes.md. */ -}}
{{- if (.Values.backup).verify -}}
{{ include "stan.merged" (list (include "stan.verifyJob" .) (.Values.backup.restoreJob).merge) }}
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
          command:
            - python3
            - -Ic
            - |
              import glob, os, subprocess, sys

              print("Backups:")
              for file in sorted(glob.glob("*.backup")):
                  print(file, os.path.getsize(file), "bytes", flush=True)

              file = sys.argv[1]
              if not os.path.isfile(file):
                  sys.exit(f"Nothing was verified, because there is no file {file!r}: name one of the backups above.")
              status = subprocess.call(["stan-admin", "verify", file])
              if status == 0:
                  print("Verified", file)
              sys.exit(status)
          args:
            - {{ quote .Values.backup.verify }}
{{- end }}
