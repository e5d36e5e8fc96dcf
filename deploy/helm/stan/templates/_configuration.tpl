{{/* The configuration file, which all nodes share. */}}
{{- define "stan.configuration" -}}
http: 8222
{{- if not .Values.stan.nats.url }}
{{ include "stan.nats" . }}
{{- end }}
streaming {
  id: {{ .Values.stan.clusterID | default (include "stan.name" .) | toRawJson }}
  {{- with .Values.stan.nats.url }}
  ns: {{ toRawJson . }}
  {{- end }}
  sd: {{ .Values.stan.logging.debug | default false }}
  sv: {{ .Values.stan.logging.trace | default false }}
  {{- if not (hasKey (.Values.stan.config | default dict) "reload_certificates") }}
  reload_certificates: true
  {{- end }}
  store: {{ .Values.store.type }}
  {{- if eq .Values.store.type "file" }}
  dir: {{ toRawJson .Values.store.file.path }}
  {{- $archive := .Values.store.backup.enabled | ternary (dict "slice_archive_script" "/etc/stan-config/archive") dict }}
  {{- $compress := .Values.store.file.compress | default false | ternary (dict "compress" true) dict }}
  {{- with merge $archive $compress .Values.store.file.options }}
  file_options {
    {{- include "stan.entries" . | trim | nindent 4 }}
  }
  {{- end }}
  {{- end }}
  {{- if eq .Values.store.type "sql" }}
  sql_options {
    driver: {{ .Values.store.sql.driver }}
    source: $SQL_SOURCE
    {{- with .Values.store.sql.options }}
    {{- include "stan.entries" . | trim | nindent 4 }}
    {{- end }}
  }
  {{- end }}
  {{- with .Values.store.encryption }}
  {{- if .secret }}
  encrypt: {{ .enabled }}
  {{- with .cipher }}
  encryption_cipher: {{ . }}
  {{- end }}
  {{- end }}
  {{- end }}
  {{- if .Values.store.partitioning.enabled }}
  partitioning: true
  {{- end }}
  {{- with include "stan.group" . }}
  ft_group: {{ toRawJson . }}
  {{- end }}
  {{- if include "stan.clustered" . }}
  cluster {
    {{- with .Values.store.cluster.group }}
    group: {{ toRawJson . }}
    {{- end }}
    node_id: $POD_NAME
    log_path: {{ toRawJson .Values.store.cluster.logPath }}
    peers: [
      {{- range $number := until (int .Values.stan.replicas) }}
      {{ printf "%s-%d" (include "stan.name" $) $number | toRawJson }}
      {{- end }}
    ]
    {{- with .Values.store.cluster.options }}
    {{- include "stan.entries" . | trim | nindent 4 }}
    {{- end }}
  }
  {{- end }}
  {{- with .Values.store.limits }}
  store_limits {
    {{- include "stan.limits" . | trim | nindent 4 }}
  }
  {{- end }}
  {{- if .Values.stan.tls.enabled }}
  secure: true
  tls {
    {{- include "stan.entries" (omit .Values.stan.tls.settings "timeout") | trim | nindent 4 }}
  }
  {{- end }}
  {{- with .Values.stan.credentials.secret }}
  credentials: {{ printf "/etc/stan-creds/%s" .key | toRawJson }}
  {{- end }}
  {{- range $key, $_ := include "stan.login" . | fromJson }}
  {{ $key }}: $STAN_AUTH_{{ upper $key }}
  {{- end }}
  {{- with (include "stan.auth" . | fromJson).nkeySeedFile }}
  nkey_seed_file: {{ printf "/etc/stan-nkey/%s" .secret.key | toRawJson }}
  {{- end }}
  {{- with .Values.stan.config }}
  {{- include "stan.entries" . | trim | nindent 2 }}
  {{- end }}
}
{{- end -}}

{{/* The part of the configuration file that configures the embedded NATS server. */}}
{{- define "stan.nats" -}}
server_name: $POD_NAME
client_advertise: $POD_HOST
{{- with .Values.nats }}
{{- $keys := dict
  "max_connections" .limits.maxConnections
  "max_subscriptions" .limits.maxSubscriptions
  "max_control_line" .limits.maxControlLine
  "max_payload" .limits.maxPayload
  "write_deadline" .limits.writeDeadline
  "max_pending" .limits.maxPending
  "ping_max" .limits.maxPings
  "lame_duck_duration" .limits.lameDuckDuration
  "ping_interval" (.pingInterval | default nil)
  "connect_error_reports" .logging.connectErrorReports
  "reconnect_error_reports" .logging.reconnectErrorReports
  "debug" .logging.debug
  "trace" .logging.trace
  "logtime" .logging.logtime
}}
{{- include "stan.entries" $keys }}
{{- if .tls }}
{{ include "stan.certificate" (dict "tls" .tls "path" "/etc/nats-certs/clients" "caVerifies" (not $.Values.formerChart)) }}
{{- end }}
{{- $config := .config | default dict }}
{{- if include "stan.routed" $ }}{{ $config = omit $config "cluster" }}{{ end }}
{{- include "stan.entries" $config }}
{{- end }}
{{- if include "stan.routed" . }}
cluster {
  {{- with .Values.cluster.name }}
  name: {{ toRawJson . }}
  {{- end }}
  listen: "0.0.0.0:6222"
  advertise: $POD_HOST
  no_advertise: {{ or (not .Values.nats.advertise) (.Values.cluster.noAdvertise | default false) }}
  connect_retries: {{ int .Values.nats.connectRetries }}
  {{- $routes := include "stan.routes" . | fromJson }}
  {{- if $routes.usesEnv }}
  authorization: $STAN_ROUTE_AUTHORIZATION
  routes: $STAN_ROUTE_URLS
  {{- else }}
  {{- with $routes.authorization }}
  authorization: {{ toRawJson . }}
  {{- end }}
  {{- with $routes.urls }}
  routes: [
    {{- range . }}
    {{ toRawJson . }}
    {{- end }}
  ]
  {{- end }}
  {{- end }}
  {{- if .Values.cluster.tls }}
  {{- include "stan.certificate" (dict "tls" .Values.cluster.tls "path" "/etc/nats-certs/routes" "caVerifies" true) | nindent 2 }}
  {{- end }}
}
{{- end }}
{{- end -}}

{{/* The entries of store_limits or of one channel. As in the former chart, a channel may be null and a size may be a string. */}}
{{- define "stan.limits" -}}
{{- range $key, $value := . }}
{{- if and (eq $key "channels") (kindIs "map" $value) }}
channels {
  {{- range $channel, $limits := $value }}
  {{ trimAll "\"" $channel | toRawJson }}: {
    {{- with $limits }}{{ include "stan.limits" . | trim | nindent 4 }}{{ end }}
  }
  {{- end }}
}
{{- else if and (eq $key "max_bytes") (kindIs "string" $value) }}
max_bytes: {{ $value }}
{{- else }}
{{- include "stan.entries" (dict $key $value) }}
{{- end }}
{{- end }}
{{- end -}}
