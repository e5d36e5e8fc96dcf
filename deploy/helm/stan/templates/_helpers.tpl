{{- define "stan.name" -}}
{{- .Values.fullnameOverride | default .Values.nameOverride | default .Release.Name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "stan.identity" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ include "stan.name" . }}
{{- end -}}

{{- define "stan.selector" -}}
{{- if .Values.formerChart -}}
app: {{ include "stan.name" . }}
{{- else -}}
{{ include "stan.identity" . }}
{{- end -}}
{{- end -}}

{{/* The labels of the server pods, which podLabels cannot override. */}}
{{- define "stan.podLabels" -}}
{{- merge (include "stan.selector" . | fromYaml) (include "stan.identity" . | fromYaml) | toYaml -}}
{{- end -}}

{{/* commonLabels without the keys of the servers' selector, which must not match the pods of jobs. */}}
{{- define "stan.commonLabels" -}}
{{- $labels := deepCopy (.Values.commonLabels | default dict) -}}
{{- range $key, $_ := include "stan.selector" . | fromYaml -}}{{- $labels = omit $labels $key -}}{{- end -}}
{{- toYaml $labels -}}
{{- end -}}

{{- define "stan.labels" -}}
{{- $release := dict "app.kubernetes.io/version" .Chart.AppVersion "app.kubernetes.io/managed-by" .Release.Service -}}
{{- merge (include "stan.podLabels" . | fromYaml) $release (include "stan.commonLabels" . | fromYaml) | toYaml -}}
{{- end -}}

{{/* "yes" if Kubernetes leaves the replacement of outdated pods to the operator, otherwise an empty string. */}}
{{- define "stan.onDelete" -}}
{{- with .Values.updateStrategy -}}{{- if eq (.type | default "") "OnDelete" -}}yes{{- end -}}{{- end -}}
{{- end -}}

{{/* The name of the FT group, or an empty string if there is none. */}}
{{- define "stan.group" -}}
{{- with .Values.store.ft -}}{{- .group | default "" -}}{{- end -}}
{{- end -}}

{{/*
"yes" if the nodes form a cluster, otherwise an empty string. They do not with a memory store, a single SQL node, an FT group, or
partitioning without a cluster group name.
*/}}
{{- define "stan.clustered" -}}
{{- $store := .Values.store -}}
{{- $can := or (eq $store.type "file") (and (eq $store.type "sql") (gt (int .Values.stan.replicas) 1)) -}}
{{- if and $store.cluster.enabled $can (or $store.cluster.group (not $store.partitioning.enabled)) (not (include "stan.group" .)) -}}yes{{- end -}}
{{- end -}}

{{/* "yes" if the servers need a data volume, for a file store or a cluster's journal. Otherwise an empty string. */}}
{{- define "stan.disk" -}}
{{- if or (eq .Values.store.type "file") (include "stan.clustered" .) -}}yes{{- end -}}
{{- end -}}

{{/* "yes" if a mirror or source has its stream in the embedded JetStream, otherwise an empty string. */}}
{{- define "stan.embedsStreams" -}}
{{- $ours := (.Values.stan.config).jetstream | default dict -}}
{{- $section := (.Values.nats.config).jetstream -}}
{{- $ownDomain := "" -}}
{{- if kindIs "map" $section -}}{{- $ownDomain = $section.domain | default "" -}}{{- end -}}
{{- if kindIs "map" $ours -}}
{{- $isExternal := or .Values.stan.nats.url $ours.url (and $ours.domain (ne $ours.domain $ownDomain)) -}}
{{- if and (or $ours.mirror $ours.source) (not $isExternal) -}}yes{{- end -}}
{{- end -}}
{{- end -}}

{{/* The name of the data volume and of its claim template. */}}
{{- define "stan.volume" -}}
{{- if .Values.formerChart -}}{{ include "stan.name" . }}-pvc{{- else -}}data{{- end -}}
{{- end -}}

{{/* "yes" if the data volume is a single claim that belongs to the Helm release. Only the former chart created one. */}}
{{- define "stan.ownsClaim" -}}
{{- with .Values.store.volume.persistentVolumeClaim -}}
{{- if and $.Values.formerChart (not .existingClaim) -}}yes{{- end -}}
{{- end -}}
{{- end -}}

{{/* The name of the claim that holds the first server's data. */}}
{{- define "stan.claim" -}}
{{- if include "stan.ownsClaim" . -}}
{{- include "stan.volume" . -}}
{{- else if .Values.store.volume.persistentVolumeClaim -}}
{{- required "store.volume.persistentVolumeClaim: set claimName" .Values.store.volume.persistentVolumeClaim.claimName -}}
{{- else -}}
{{- include "stan.volume" . }}-{{ include "stan.name" . }}-0
{{- end -}}
{{- end -}}

{{- define "stan.claimSpec" -}}
{{- with .Values.store.volume -}}
accessModes: {{ (kindIs "string" .accessModes | ternary (list .accessModes) .accessModes) | toJson }}
{{- with .storageClass }}
storageClassName: {{ . }}
{{- end }}
resources:
  requests:
    storage: {{ .storageSize }}
{{- end -}}
{{- end -}}

{{/* stan.auth as JSON, without empty values. The map is empty if `enabled` is false. */}}
{{- define "stan.auth" -}}
{{- $auth := .Values.stan.auth | default dict -}}
{{- $found := dict -}}
{{- if dig "enabled" true $auth -}}
{{- range $key, $value := omit $auth "enabled" -}}
{{- if $value -}}{{- $_ := set $found $key $value -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $found -}}
{{- end -}}

{{/* The user name, password and token of "stan.auth", as JSON. They reach the server through a secret. */}}
{{- define "stan.login" -}}
{{- omit (include "stan.auth" . | fromJson) "nkeySeedFile" | toJson -}}
{{- end -}}

{{- define "stan.image" -}}
{{- $image := .Values.stan.image | default (printf "%s:%s" .Values.image.repository .Values.image.tag) -}}
{{- with .Values.image.digest -}}
{{- $image = printf "%s@%s" (splitList "@" $image | first | trimSuffix ":") . -}}
{{- end -}}
{{- $image -}}
{{- end -}}

{{/*
The ports that nats.config opens for other kinds of clients, separated by spaces. A gateway is not among them: like a route, it
bypasses the clients' authentication.
*/}}
{{- define "stan.otherClientPorts" -}}
{{- range $key, $section := .Values.nats.config -}}
{{- if and (has (lower $key) (list "leafnodes" "leaf" "websocket" "ws" "mqtt")) (kindIs "map" $section) -}}
{{- $port := $section.port | default $section.listen | toString | splitList ":" | last | atoi -}}
{{- if gt $port 0 }} {{ $port }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Renders a map as configuration entries. NATS accepts JSON, but variables ($NAME) and sizes (10GB) must be unquoted. */}}
{{- define "stan.entries" -}}
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}
{{ $key }}: {{ regexReplaceAll "\"(\\$[A-Za-z_][A-Za-z0-9_]*|[0-9]+[kmgtpeKMGTPE][iI]?[bB])\"" (toRawJson $value) "${1}" }}
{{- end }}
{{- end }}
{{- end -}}

{{/* A `tls` section for the certificate files mounted at `path`. With `caVerifies`, a CA implies `verify`. */}}
{{- define "stan.certificate" -}}
tls {
  cert_file: {{ printf "%s/%s" .path (.tls.cert | default "tls.crt") | toRawJson }}
  key_file: {{ printf "%s/%s" .path (.tls.key | default "tls.key") | toRawJson }}
  {{- with .tls.ca }}
  ca_file: {{ printf "%s/%s" $.path . | toRawJson }}
  {{- end }}
  {{- if dig "verify" (and .tls.ca .caVerifies) .tls }}
  verify: true
  {{- end }}
  {{- range $key, $value := pick .tls "verifyAndMap" "insecure" "timeout" "curvePreferences" }}
  {{- if $value }}
  {{ snakecase $key }}: {{ toRawJson $value }}
  {{- end }}
  {{- end }}
}
{{- end -}}

{{/* The secrets to mount, as JSON. Each item has the volume name, the mount path and the secret name. */}}
{{- define "stan.secrets" -}}
{{- $found := list -}}
{{- with .Values.stan -}}
{{- if .tls.enabled -}}
{{- $found = append $found (dict "volume" "stan-tls" "path" "/etc/nats/certs" "secret" .tls.secretName) -}}
{{- end -}}
{{- with .credentials.secret -}}
{{- $found = append $found (dict "volume" "credentials" "path" "/etc/stan-creds" "secret" .name) -}}
{{- end -}}
{{- with (include "stan.auth" $ | fromJson).nkeySeedFile -}}
{{- $found = append $found (dict "volume" "nkey" "path" "/etc/stan-nkey" "secret" .secret.name) -}}
{{- end -}}
{{- end -}}
{{- if not .Values.stan.nats.url -}}
{{- with .Values.nats.tls.secret -}}
{{- $found = append $found (dict "volume" "nats-tls" "path" "/etc/nats-certs/clients" "secret" .name) -}}
{{- end -}}
{{- with .Values.cluster.tls.secret -}}
{{- $found = append $found (dict "volume" "routes-tls" "path" "/etc/nats-certs/routes" "secret" .name) -}}
{{- end -}}
{{- end -}}
{{- if and (eq .Values.store.type "sql") .Values.store.sql.tls.secretName -}}
{{- $found = append $found (dict "volume" "sql-tls" "path" "/etc/stan-sql" "secret" .Values.store.sql.tls.secretName) -}}
{{- end -}}
{{- dict "list" $found | toJson -}}
{{- end -}}
