{{- if (.Values.backup).schedule -}}
{{ include "stan.merged" (list (include "stan.cronJob" .) (.Values.backup.cronJob).merge) }}
{{- end }}

{{- define "stan.cronJob" -}}
{{- $name := include "stan.name" . -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ trunc 45 $name }}-backup
  labels:
    {{- include "stan.jobLabels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels:
        {{- include "stan.jobLabels" . | nindent 8 }}
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            {{- include "stan.jobLabels" . | nindent 12 }}
        spec:
          # The store's locks work only between processes on the same machine.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels:
                      statefulset.kubernetes.io/pod-name: {{ $name }}-0
          {{- include "stan.job" . | nindent 10 }}
              # The script is in Python, because the minimal image has no shell.
              # stan-admin runs as its child, because LMDB refuses a reader with the server's process ID, 1.
              command:
                - python3
                - -Ic
                - |
                  import glob, os, subprocess, sys, time
                  keep = {{ .Values.backup.keep | default 7 | int }}
                  file = time.strftime("{{ $name }}.%Y%m%dT%H%M%SZ.backup", time.gmtime())
                  status = subprocess.call(["stan-admin", "backup", file, *sys.argv[1:]])
                  if status != 0:
                      sys.exit(status)
                  for file in sorted(glob.glob("{{ $name }}.*Z.backup"))[:-keep]:
                      os.remove(file)
                  print("Backups:")
                  for file in sorted(glob.glob("{{ $name }}.*Z.backup")):
                      print(file, os.path.getsize(file), "bytes")
              args:
                - --dir={{ .Values.store.file.path }}
                {{- if include "stan.clustered" . }}
                {{- range until (int .Values.stan.replicas) }}
                - --monitoring=http://{{ $name }}-{{ . }}.{{ $name }}:8222
                {{- end }}
                {{- end }}
{{- end }}
