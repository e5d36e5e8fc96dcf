{{ include "stan.merged" (list (include "stan.statefulSet" .) (.Values.statefulSet).merge) }}

{{- define "stan.statefulSet" -}}
{{- $name := include "stan.name" . -}}
{{- $secrets := (include "stan.secrets" . | fromJson).list -}}
{{- $settings := cat (include "stan.configuration" .) .Values.store.sql.source (include "stan.login" .) -}}
{{- with ((.Values.configMap).merge).data -}}{{- $settings = cat $settings (toJson .) -}}{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "stan.labels" . | nindent 4 }}
  {{- $restoreJob := include "stan.restoreJobPatch" . | fromJson }}
  {{- if or (include "stan.onDelete" .) $restoreJob }}
  annotations:
    {{- if include "stan.onDelete" . }}
    # This lets upgrade.sh tell your OnDelete from the one that it sets temporarily.
    stan/update-strategy: OnDelete
    {{- end }}
    {{- with $restoreJob }}
    # restore.sh applies this to its Jobs.
    stan/restore-job: {{ toJson . | quote }}
    {{- end }}
  {{- end }}
spec:
  serviceName: {{ $name }}
  replicas: {{ int .Values.stan.replicas }}
  podManagementPolicy: {{ if .Values.formerChart }}OrderedReady{{ else }}Parallel{{ end }}
  minReadySeconds: 10
  {{- with .Values.updateStrategy }}
  updateStrategy:
    type: {{ .type | default "RollingUpdate" }}
    {{- /* With OnDelete, the null removes the partition that Kubernetes has added to an existing StatefulSet. */}}
    {{- if or .rollingUpdate (include "stan.onDelete" $) }}
    rollingUpdate: {{ .rollingUpdate | default nil | toJson }}
    {{- end }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "stan.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "stan.podLabels" . | fromYaml) (.Values.podLabels | default dict) (include "stan.commonLabels" . | fromYaml) | toYaml | nindent 8 }}
      annotations:
        # A configuration change alters this checksum, which triggers a rolling restart.
        checksum/config: {{ sha256sum $settings }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "stan.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 30
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "stan.selector" . | nindent 18 }}
        {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - labelSelector:
            matchLabels:
              {{- include "stan.selector" $ | nindent 14 }}
          {{- toYaml (merge (omit . "labelSelector") (dict "whenUnsatisfiable" "DoNotSchedule")) | nindent 10 }}
        {{- end }}
      {{- end }}
      {{- if or .Values.initContainers .Values.maintenance }}
      initContainers:
        {{- with .Values.initContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if .Values.maintenance }}
        {{- include "stan.maintenance" . | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        - name: stan
          {{- include "stan.merged" (list (include "stan.server" .) (omit ((.Values.container).merge | default dict) "name")) | nindent 10 }}
      volumes:
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        - name: config
          configMap:
            name: {{ $name }}-config
            {{- if .Values.store.backup.enabled }}
            defaultMode: 0555
            {{- end }}
        - name: tmp
          emptyDir: {}
        {{- range $secrets }}
        - name: {{ .volume }}
          secret:
            secretName: {{ .secret }}
            {{- /* The former chart's pods may have a user but no fsGroup. */}}
            defaultMode: {{ if $.Values.formerChart }}0444{{ else }}0440{{ end }}
        {{- end }}
        {{- if and (include "stan.disk" .) (not .Values.store.volume.enabled) }}
        - name: {{ include "stan.volume" . }}
          emptyDir: {}
        {{- else if and (include "stan.disk" .) .Values.store.volume.persistentVolumeClaim }}
        - name: {{ include "stan.volume" . }}
          persistentVolumeClaim:
            claimName: {{ include "stan.claim" . | quote }}
        {{- end }}
  {{- if and (include "stan.disk" .) .Values.store.volume.enabled (not .Values.store.volume.persistentVolumeClaim) }}
  volumeClaimTemplates:
    - {{ include "stan.merged" (list (include "stan.claimTemplate" .) .Values.store.volume.merge) | indent 6 | trim }}
  {{- end }}
{{- end }}

{{- /* The server's container, without its name. */}}
{{- define "stan.server" -}}
{{- $name := include "stan.name" . -}}
{{- $secrets := (include "stan.secrets" . | fromJson).list -}}
{{ include "stan.container" (list . .Values.resources) }}
args: ["-c", "/etc/stan-config/stan.conf"]
env:
  - name: POD_NAME
    valueFrom:
      fieldRef:
        fieldPath: metadata.name
  - name: POD_NAMESPACE
    valueFrom:
      fieldRef:
        fieldPath: metadata.namespace
  - name: POD_HOST
    value: $(POD_NAME).{{ $name }}.$(POD_NAMESPACE).svc
  {{- with include "stan.env" . | trim }}{{ nindent 2 . }}{{ end }}
  {{- with include "stan.adminEnv" . | trim }}{{ nindent 2 . }}{{ end }}
  {{- with include "stan.routeEnv" . | trim }}{{ nindent 2 . }}{{ end }}
  {{- if eq .Values.store.type "sql" }}
  {{- include "stan.database" . | trim | nindent 2 }}
  {{- end }}
  {{- range $key, $_ := include "stan.login" . | fromJson }}
  - name: STAN_AUTH_{{ upper $key }}
    valueFrom:
      secretKeyRef:
        name: {{ $name }}-nats-login
        key: {{ $key }}
  {{- end }}
ports:
  {{- if not .Values.stan.nats.url }}
  - name: client
    containerPort: 4222
  - name: routes
    containerPort: 6222
  {{- end }}
  - name: monitor
    containerPort: 8222
startupProbe:
  {{- toYaml .Values.startupProbe | nindent 2 }}
{{- with .Values.livenessProbe }}
{{- if dig "enabled" true . }}
livenessProbe:
  {{- .probe | default (omit . "enabled" "probe") | toYaml | nindent 2 }}
{{- end }}
{{- end }}
readinessProbe:
  {{- toYaml .Values.readinessProbe | nindent 2 }}
volumeMounts:
  {{- if include "stan.disk" . }}
  - name: {{ include "stan.volume" . }}
    mountPath: {{ .Values.store.volume.mount }}
  {{- end }}
  - name: config
    mountPath: /etc/stan-config
  - name: tmp
    mountPath: /tmp
  {{- range $secrets }}
  - name: {{ .volume }}
    mountPath: {{ .path }}
    readOnly: true
  {{- end }}
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{- define "stan.claimTemplate" -}}
metadata:
  name: {{ include "stan.volume" . }}
spec:
  {{- include "stan.claimSpec" . | nindent 2 }}
{{- end }}
