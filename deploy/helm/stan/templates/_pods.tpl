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

{{/*
The variables with which stan-admin finds the pod's server, unless `env` sets them. Images up to 0.11.0 know only STAN_CLUSTER, which is
left out if stan.config overrides the cluster ID.
*/}}
{{- define "stan.adminEnv" -}}
{{- $variables := dict "STAN_SERVER_CONFIG" "/etc/stan-config/stan.conf" -}}
{{- if not (pick (.Values.stan.config | default dict) "id" "cid" "cluster_id") -}}
{{- $_ := set $variables "STAN_CLUSTER" (.Values.stan.clusterID | default (include "stan.name" .)) -}}
{{- end -}}
{{- range .Values.env -}}{{- $variables = omit $variables .name -}}{{- end -}}
{{- range $name, $value := $variables }}
- name: {{ $name }}
  value: {{ quote $value }}
{{- end }}
{{- end -}}

{{/* The init container that rewrites the store while the pod's server is stopped. */}}
{{- define "stan.maintenance" -}}
- name: maintenance
  {{- include "stan.container" . | nindent 2 }}
  command: ["stan-admin"]
  args: {{ append .Values.maintenance (printf "--dir=%s" .Values.store.file.path) | toJson }}
  {{- with include "stan.env" . | trim }}
  env:
    {{- . | nindent 4 }}
  {{- end }}
  volumeMounts:
    - name: {{ include "stan.volume" . }}
      mountPath: {{ .Values.store.volume.mount }}
    - name: tmp
      mountPath: /tmp
    {{- with .Values.extraVolumeMounts }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end -}}

{{/* The labels of the backup and restore jobs. The servers' selector must not match them. */}}
{{- define "stan.jobSelector" -}}
app.kubernetes.io/name: {{ include "stan.name" . }}-backup
{{- end -}}

{{- define "stan.jobLabels" -}}
{{- merge (include "stan.jobSelector" . | fromYaml) (include "stan.commonLabels" . | fromYaml) | toYaml -}}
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
