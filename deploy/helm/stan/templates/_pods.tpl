{{/* The fields that the pods of the servers and of the jobs have in common. */}}
{{- define "stan.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- range $key := list "serviceAccountName" "priorityClassName" "imagePullSecrets" "securityContext" "nodeSelector" "tolerations" }}
{{- with get $.Values.AsMap $key }}
{{ dict $key . | toYaml }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The fields that their containers have in common. */}}
{{- define "stan.container" -}}
image: {{ include "stan.image" . | quote }}
imagePullPolicy: {{ .Values.stan.pullPolicy | default .Values.image.pullPolicy }}
{{- with .Values.resources }}
resources:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.stan.securityContext }}
securityContext:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The operator's environment variables and the encryption key. */}}
{{- define "stan.env" -}}
{{- with .Values.env }}
{{ toYaml . }}
{{- end }}
{{- with .Values.store.encryption.secret }}
- name: NATS_STREAMING_ENCRYPTION_KEY
  valueFrom:
    secretKeyRef:
      {{- toYaml . | nindent 6 }}
{{- end }}
{{- end -}}

{{/* The labels of the backup and restore jobs. The servers' selector must not match them. */}}
{{- define "stan.jobLabels" -}}
app.kubernetes.io/name: {{ include "stan.name" . }}-backup
{{- end -}}

{{/* A job's pod spec, with the first server's data and the backups. It ends inside the container, so that a command can follow. */}}
{{- define "stan.job" -}}
{{ include "stan.pod" . }}
restartPolicy: Never
volumes:
  - name: data
    persistentVolumeClaim:
      claimName: {{ include "stan.claim" . | quote }}
  - name: backups
    persistentVolumeClaim:
      claimName: {{ required "backup.claimName: name the claim that holds the backups" .Values.backup.claimName | quote }}
containers:
  - name: stan-admin
    {{- include "stan.container" . | nindent 4 }}
    {{- with include "stan.env" . | trim }}
    env:
      {{- . | nindent 6 }}
    {{- end }}
    workingDir: /backups
    volumeMounts:
      - name: data
        mountPath: {{ .Values.store.volume.mount }}
      - name: backups
        mountPath: /backups
{{- end -}}
