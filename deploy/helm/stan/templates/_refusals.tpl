{{/* Fails the rendering with an error message if the values are unsupported or contradict each other. */}}
{{- define "stan.refuse" -}}
{{- $store := .Values.store -}}
{{- $stan := .Values.stan -}}
{{- $replicas := int $stan.replicas -}}
{{- if regexMatch "^(docker\\.io/)?(library/)?nats-streaming([:@]|$)" ($stan.image | default "") -}}
{{- fail (printf "stan.image: %s is the original server: set it to an image of this server" $stan.image) -}}
{{- end -}}
{{- include "stan.refuse.upgrade" . -}}
{{- $group := include "stan.group" . -}}
{{- with .Values.backup -}}
{{- if and (or .schedule .restore) (not (and (eq $store.type "file") $store.volume.enabled)) -}}
{{- fail "backup: backups require store.type=file and store.volume.enabled=true" -}}
{{- end -}}
{{- if and .schedule $group -}}
{{- fail "backup.schedule: not supported for an FT group: run `stan-admin backup` in the active server's pod" -}}
{{- end -}}
{{- end -}}
{{- with .Values.maintenance -}}
{{- if not (and (eq $store.type "file") $store.volume.enabled) -}}
{{- fail "maintenance: requires store.type=file and store.volume.enabled=true" -}}
{{- end -}}
{{- if and $group (gt $replicas 1) -}}
{{- fail "maintenance: the servers of an FT group share the store: set stan.replicas=1 first" -}}
{{- end -}}
{{- if and (has "--decompress" .) (or $store.file.compress ($store.file.options).compress) -}}
{{- fail "maintenance: after --decompress, the server would compress again: set store.file.compress=false" -}}
{{- end -}}
{{- end -}}
{{- if and $group (eq $store.type "memory") -}}
{{- fail "store.ft.group: an FT group requires a shared store: set store.type to file or sql" -}}
{{- end -}}
{{- if and $group (eq $store.type "file") (not (and $store.volume.enabled $store.volume.persistentVolumeClaim)) -}}
{{- fail "store.ft.group: an FT group requires a shared volume: set store.volume.persistentVolumeClaim.claimName to a ReadWriteMany claim, or remove store.ft and set stan.replicas=3" -}}
{{- end -}}
{{- if and (eq $replicas 2) (not $group) -}}
{{- fail "stan.replicas: a cluster has 3, 5 or 7 nodes; 2 replicas require store.ft.group" -}}
{{- end -}}
{{- if and $store.cluster.group (not (and $store.partitioning.enabled (include "stan.clustered" .))) -}}
{{- fail "store.cluster.group: a cluster group requires partitioning and clustering: set store.partitioning.enabled=true and remove store.ft" -}}
{{- end -}}
{{- if $store.partitioning.enabled -}}
{{- if and (gt $replicas 1) (not (or $group $store.cluster.group)) -}}
{{- fail "store.partitioning.enabled: several replicas require store.cluster.group or store.ft.group: set one of them, or install a release with stan.replicas=1 for each partition, all with the same stan.clusterID and stan.nats.url" -}}
{{- end -}}
{{- if not (dig "channels" nil $store.limits) -}}
{{- fail "store.partitioning.enabled: list this server's channels in store.limits.channels" -}}
{{- end -}}
{{- end -}}
{{- if eq $store.type "sql" -}}{{- include "stan.refuse.sql" . -}}{{- end -}}
{{- if include "stan.embedsStreams" . -}}{{- include "stan.refuse.streams" . -}}{{- end -}}
{{- if and $store.encryption.enabled (not $store.encryption.secret) -}}
{{- fail "store.encryption.enabled: set store.encryption.secret to the secret that holds the key" -}}
{{- end -}}
{{- if $store.backup.enabled -}}
{{- if ne $store.type "file" -}}
{{- fail (printf "store.backup.enabled: archiving requires store.type=file, not %s" $store.type) -}}
{{- end -}}
{{- range $key := list "s3Path" "credentialsSecretName" "backupContainerScript" -}}
{{- if get $store.backup $key -}}
{{- fail (printf "store.backup.%s: this chart has no backup sidecar: copy the files in store.backup.backupScript, with credentials from env" $key) -}}
{{- end -}}
{{- end -}}
{{- if not (hasPrefix "#!" ($store.backup.backupScript | default "")) -}}
{{- fail "store.backup.backupScript: write a script that begins with #! and moves or deletes the files passed as its arguments" -}}
{{- end -}}
{{- if $store.file.options.slice_archive_script -}}
{{- fail "store.file.options.slice_archive_script: cannot be combined with store.backup.enabled, which uses store.backup.backupScript: set only one of them" -}}
{{- end -}}
{{- end -}}
{{- if and $store.volume.persistentVolumeClaim (not (and $group (eq $store.type "file"))) (or (not .Values.formerChart) (include "stan.clustered" .)) -}}
{{- fail "store.volume.persistentVolumeClaim: only an FT group with a file store shares a volume: remove this value, other nodes get their own claims" -}}
{{- end -}}
{{- if dig "serviceRoleAuth" "enabled" false $stan.nats -}}
{{- fail "stan.nats.serviceRoleAuth.enabled: NATS operator service roles are not supported: use stan.credentials" -}}
{{- end -}}
{{- range $key := list "auth" "gateway" "leafnodes" -}}
{{- if dig $key "enabled" false $.Values.AsMap -}}
{{- fail (printf "%s.enabled: not supported: put the NATS configuration keys in nats.config" $key) -}}
{{- end -}}
{{- end -}}
{{- if .Values.nats.externalAccess -}}
{{- fail "nats.externalAccess: host ports are not supported: set service.type=LoadBalancer" -}}
{{- end -}}
{{- if and (gt $replicas 1) (not (or $group (include "stan.clustered" .))) -}}
{{- fail (printf "stan.replicas: %d nodes need store.type=file or sql, and store.cluster.enabled=true" $replicas) -}}
{{- end -}}
{{- if and (gt $replicas 1) (not $stan.nats.url) (eq (toString .Values.cluster.enabled) "false") -}}
{{- fail "cluster.enabled: several nodes need routes between their NATS servers, or a NATS server in stan.nats.url" -}}
{{- end -}}
{{- if include "stan.disk" . -}}
{{- $paths := dict -}}
{{- if eq $store.type "file" -}}{{- $_ := set $paths "store.file.path" $store.file.path -}}{{- end -}}
{{- if include "stan.clustered" . -}}{{- $_ := set $paths "store.cluster.logPath" $store.cluster.logPath -}}{{- end -}}
{{- range $key, $path := $paths -}}
{{- if not (hasPrefix (printf "%s/" $store.volume.mount) $path) -}}
{{- fail (printf "%s: %s must be below store.volume.mount, %s" $key $path $store.volume.mount) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if include "stan.onDelete" . -}}
{{- if .Values.updateStrategy.rollingUpdate -}}
{{- fail "updateStrategy.rollingUpdate: not allowed with updateStrategy.type=OnDelete: set it to null" -}}
{{- end -}}
{{- end -}}
{{- if and $stan.tls.enabled (not $stan.tls.secretName) -}}
{{- fail "stan.tls.enabled needs stan.tls.secretName" -}}
{{- end -}}
{{- end -}}

{{/* Kubernetes rejects a change of a StatefulSet's selector, but only after Helm has replaced the configuration and the service. */}}
{{- define "stan.refuse.upgrade" -}}
{{- if .Release.IsUpgrade -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "stan.name" .) -}}
{{- $isFormer := not (hasKey .spec.selector.matchLabels "app.kubernetes.io/instance") -}}
{{- if and $isFormer (not $.Values.formerChart) -}}
{{- fail "this Helm release was installed with the former chart: pass `--values deploy/helm/former-chart.yaml` before your own values" -}}
{{- else if and $.Values.formerChart (not $isFormer) -}}
{{- fail "formerChart: this Helm release was not installed with the former chart: omit former-chart.yaml" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The embedded JetStream's streams must outlive the pod. A directory that the values name is presumed to be on a volume. */}}
{{- define "stan.refuse.streams" -}}
{{- $nats := .Values.nats.config | default dict -}}
{{- $directory := or $nats.store_dir $nats.storedir .Values.stan.config.dir -}}
{{- if kindIs "map" $nats.jetstream -}}
{{- $directory = or $directory $nats.jetstream.store_dir $nats.jetstream.storedir $nats.jetstream.store -}}
{{- end -}}
{{- if not (or $directory (and (include "stan.disk" .) .Values.store.volume.enabled)) -}}
{{- fail "stan.config.jetstream: without a volume, the streams and consumers of a mirror or source are lost with the pod: use store.type=file with store.volume.enabled=true, set nats.config.store_dir to a path in extraVolumeMounts, or name an external JetStream in stan.config.jetstream.url" -}}
{{- end -}}
{{- end -}}

{{/* The checks of "stan.refuse" that apply to a SQL store. */}}
{{- define "stan.refuse.sql" -}}
{{- $sql := .Values.store.sql -}}
{{- if and $sql.source $sql.secret -}}
{{- fail "store.sql: set either source or secret, not both" -}}
{{- end -}}
{{- if not (or $sql.source $sql.secret) -}}
{{- fail "store.sql: a data source is required: set store.sql.secret or store.sql.source" -}}
{{- end -}}
{{- if and (include "stan.clustered" .) (not (contains "$(POD_NAME)" ($sql.source | default ""))) -}}
{{- fail "store.sql.source: each node of a cluster needs its own database: use $(POD_NAME) in the database name, or set store.ft.group to share one database" -}}
{{- end -}}
{{- if and (dig "initdb" "enabled" false $sql) (not .Values.formerChart) -}}
{{- fail "store.sql.initdb.enabled: create the tables before installing, using the SQL that `stan-admin tables` prints" -}}
{{- end -}}
{{- end -}}

{{/* A comma-separated list of the values that are set but have no effect. Most are the former chart's. */}}
{{- define "stan.ignored" -}}
{{- $found := list -}}
{{- range $path := list "exporter.enabled" "exporter.image" "exporter.args" "exporter.serviceMonitor.path" "exporter.pullPolicy" "exporter.resources" "exporter.securityContext" "reloader" "bootconfig" "clusterReadinessProbe" "nats.image" "nats.pullPolicy" "store.sql.initdb.enabled" "store.sql.dbName" "store.sql.dbUser" "store.sql.dbPassword" "store.sql.dbHost" "store.sql.dbPort" "stan.tls.settings.timeout" -}}
{{- $value := $.Values.AsMap -}}
{{- range $key := splitList "." $path -}}
{{- $value = get ($value | default dict) $key -}}
{{- end -}}
{{- if $value -}}{{- $found = append $found $path -}}{{- end -}}
{{- end -}}
{{- if include "stan.routed" . -}}
{{- $applied := pick (include "stan.routes" . | fromJson) "authorization" -}}
{{- range $key, $_ := (.Values.nats.config).cluster -}}
{{- if not (hasKey $applied $key) -}}{{- $found = append $found (printf "nats.config.cluster.%s" $key) -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- join ", " $found -}}
{{- end -}}
