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

{{/* The fields that their containers have in common. Takes a list of the chart's context and the container's resources. */}}
{{- define "stan.container" -}}
{{- $root := first . -}}
image: {{ include "stan.image" $root | quote }}
imagePullPolicy: {{ $root.Values.stan.pullPolicy | default $root.Values.image.pullPolicy }}
{{- with last . }}
resources:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $root.Values.stan.securityContext }}
securityContext:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The part of container.merge that also applies to the containers of stan-admin. The server's probes and mounts would break them. */}}
{{- define "stan.sharedMerge" -}}
{{- pick ((.Values.container).merge | default dict) "image" "imagePullPolicy" "securityContext" "env" "envFrom" | toJson -}}
{{- end -}}

{{/* The resources of the server's container, as JSON. */}}
{{- define "stan.resources" -}}
{{- $container := dict "resources" (.Values.resources | default dict | deepCopy) -}}
{{- include "stan.mergeMap" (list $container (pick ((.Values.container).merge | default dict) "resources")) -}}
{{- toJson $container.resources -}}
{{- end -}}

{{/* The resources of a job's container, as JSON. The requests are small, because a backup must fit on the first server's machine. */}}
{{- define "stan.jobResources" -}}
{{- $resources := include "stan.resources" . | fromJson -}}
{{- include "stan.mergeMap" (list $resources (dict "requests" (dict "cpu" "50m" "memory" "96Mi"))) -}}
{{- include "stan.mergeMap" (list $resources (.Values.backup.resources | default dict)) -}}
{{- /* Kubernetes rejects a request above its limit. */ -}}
{{- range $name, $request := $resources.requests -}}
  {{- $limit := dig $name nil ($resources.limits | default dict) -}}
  {{- if not (kindIs "invalid" $limit) -}}
    {{- if gt (include "stan.quantity" $request | float64) (include "stan.quantity" $limit | float64) -}}
      {{- $_ := set $resources.requests $name $limit -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- toJson $resources -}}
{{- end -}}

{{/* Converts a Kubernetes quantity, such as 50m, 0.5, 1e8 or 96Mi, to a number. */}}
{{- define "stan.quantity" -}}
{{- $decimal := dict "n" 1e-9 "u" 1e-6 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 -}}
{{- $binary := dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60 -}}
{{- $unit := toString . | regexFind "[A-Za-z]*$" -}}
{{- mulf (toString . | trimSuffix $unit) (get (merge $decimal $binary) $unit | default 1) -}}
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
The variables with which stan-admin finds the pod's server, unless `env` sets them. It needs STAN_CLUSTER when it does not use the file, as with
another NATS server in --server. That variable is left out if stan.config overrides the cluster ID.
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
  {{- include "stan.merged" (list (include "stan.maintenanceFields" .) (include "stan.sharedMerge" . | fromJson)) | nindent 2 }}
{{- end -}}

{{/* That container, without its name. */}}
{{- define "stan.maintenanceFields" -}}
{{ include "stan.container" (list . (include "stan.resources" . | fromJson)) }}
command: ["stan-admin"]
args: {{ append .Values.maintenance (printf "--dir=%s" .Values.store.file.path) | toJson }}
{{- with include "stan.env" . | trim }}
env:
  {{- . | nindent 2 }}
{{- end }}
volumeMounts:
  - name: {{ include "stan.volume" . }}
    mountPath: {{ .Values.store.volume.mount }}
  - name: tmp
    mountPath: /tmp
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{/* The labels of the backup and restore jobs. The servers' selector must not match them. */}}
{{- define "stan.jobSelector" -}}
app.kubernetes.io/name: {{ include "stan.name" . }}-backup
{{- end -}}

{{- define "stan.jobLabels" -}}
{{- merge (include "stan.jobSelector" . | fromYaml) (include "stan.commonLabels" . | fromYaml) | toYaml -}}
{{- end -}}

{{/* The patch for the Jobs of restore.sh, as JSON. If there is a CronJob, the script takes the labels from it. */}}
{{- define "stan.restoreJobPatch" -}}
{{- $patch := ((.Values.backup).restoreJob).merge | default dict | deepCopy -}}
{{- if and .Values.commonLabels (not (.Values.backup).schedule) -}}
  {{- $labelled := dict "metadata" (dict "labels" (include "stan.jobLabels" . | fromYaml)) -}}
  {{- $defaults := set (deepCopy $labelled) "spec" (dict "template" $labelled) -}}
  {{- $patch = mergeOverwrite $defaults $patch -}}
{{- end -}}
{{- toJson $patch -}}
{{- end -}}

{{/* A job's pod spec, with the first server's data and the backups. It ends inside the container, so that a command can follow. */}}
{{- define "stan.job" -}}
{{ include "stan.pod" . }}
restartPolicy: Never
volumes:
  {{- if not .withoutData }}
  - name: data
    persistentVolumeClaim:
      claimName: {{ include "stan.claim" . | quote }}
  {{- end }}
  - name: backups
    persistentVolumeClaim:
      claimName: {{ required "backup.claimName: name the claim that holds the backups" .Values.backup.claimName | quote }}
containers:
  - name: stan-admin
    {{- $changes := set (include "stan.sharedMerge" . | fromJson) "image" (include "stan.jobImage" .) }}
    {{- include "stan.merged" (list (include "stan.jobFields" .) $changes) | nindent 4 }}
{{- end -}}

{{/*
The image of the jobs. It is the server's, unless that has the tag of an earlier release, whose stan-admin may lack the jobs' options.
Any other tag does not tell which version the image has, or which other tags exist.
*/}}
{{- define "stan.jobImage" -}}
{{- $image := ((.Values.container).merge).image | default (include "stan.image" .) -}}
{{- $release := `^([^@]+):(v?)([0-9]{1,9}\.[0-9]{1,9}\.[0-9]{1,9})(-minimal|-drop-in)?(@.+)?$` -}}
{{- if regexMatch $release $image -}}
  {{- if semverCompare (printf "<%s" .Chart.AppVersion) (regexReplaceAll $release $image "${3}") -}}
    {{- $image = regexReplaceAll $release $image (printf "${1}:${2}%s${4}" .Chart.AppVersion) -}}
  {{- end -}}
{{- end -}}
{{- $image -}}
{{- end -}}

{{/* A job's container, without its name and command. */}}
{{- define "stan.jobFields" -}}
{{ include "stan.container" (list . (include "stan.jobResources" . | fromJson)) }}
{{- with include "stan.env" . | trim }}
env:
  {{- . | nindent 2 }}
{{- end }}
workingDir: /backups
volumeMounts:
  {{- if not .withoutData }}
  - name: data
    mountPath: {{ .Values.store.volume.mount }}
  {{- end }}
  - name: backups
    mountPath: /backups
{{- end }}
