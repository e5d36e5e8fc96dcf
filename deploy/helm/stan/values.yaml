# docs/reference/configuration.md describes the server settings that these values map to.
# In `config` and `limits`, a string of the form $NAME refers to an environment variable. See `env`.
# Each `merge` changes any field of an object, in Kubernetes format. Unlike in the official NATS chart, lists of maps are merged
# instead of replaced: see docs/reference/kubernetes.md.
# A parent chart can use `condition: stan.enabled`.

image:
  # The minimal image works too. Include the registry here, because global.imageRegistry has no effect.
  repository: nats-streaming-server
  tag: "0.18.0"
  # A digest, sha256:..., takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The name of all objects. Defaults to the Helm release name.
nameOverride: ""
# The same, and it takes precedence. Do not change either after installing: the servers would start with new, empty volumes.
fullnameOverride: ""
# Labels for the objects and the pods. Selectors and the StatefulSet's claims do not get them, so they can change later.
# A label that the chart sets itself, such as app.kubernetes.io/name, keeps the chart's value.
commonLabels: {}
# Other objects to install, such as a Certificate. A map gets commonLabels, and a string is rendered as a template.
extraObjects: []
# Whether the original's chart installed this Helm release. Set it with ../former-chart.yaml, which has that chart's defaults.
formerChart: false

stan:
  # A cluster has 1, 3, 5 or 7 nodes and requires store.cluster.enabled. 2 is allowed only with store.ft.
  replicas: 1
  # Defaults to the name of the objects.
  clusterID: ""
  logging:
    debug: false
    trace: false
  nats:
    # Comma-separated URLs of external NATS servers. If empty, each node runs an embedded NATS server.
    url: ""
  # TLS for the connection to NATS. The secret holds the streaming server's client certificate.
  tls:
    enabled: false
    secretName: ""
    settings:
      client_cert: /etc/nats/certs/tls.crt
      client_key: /etc/nats/certs/tls.key
      client_ca: /etc/nats/certs/ca.crt
  # credentials: {secret: {name: nats-creds, key: stan.creds}}
  credentials: {}
  # auth: {nkeySeedFile: {secret: {name: nats-nkey, key: seed}}}, or `username` and `password`, or `token`
  auth: {}
  # Any other key of the `streaming` section, such as hb_interval: 10s
  # With allow_data_requests: true, stan-admin in a pod reaches JetStream and other cluster groups without --server local://.
  # A mirror or source in `jetstream` needs a volume. With one replica and no cluster.extraRoutes, it closes the route port.
  config: {}
  securityContext:
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities:
      drop: ["ALL"]

store:
  # file, sql or memory. A memory store allows only one node and loses all data when that node stops.
  type: file
  # Keys of store_limits, such as max_msgs: 0, max_deliveries: 5, dead_letters: "dead.{channel}" or redelivery_backoff: [1m, 10m]
  # A work queue: channels: {jobs: {remove_acked: true, refuse_when_full: true, max_bytes: 10MB}}
  limits: {}
  file:
    path: /data/stan/store
    # Compress new messages.
    compress: false
    options: {}
  # Create the tables first: see docs/operate/sql.md. Only the nodes of a cluster also need volumes, for their journals.
  sql:
    # postgres or mysql
    driver: postgres
    # The secret that holds the data source, such as {name: stan-database, key: source}
    secret: {}
    # The data source itself, as an alternative to `secret`. The chart stores it in a secret. $(NAME) expands to a variable of `env`,
    # and $(POD_NAME) to stan-0, stan-1 and so on. Each node of a cluster needs its own database, for example
    # "host=db user=stan password=$(DB_PASSWORD) dbname=$(POD_NAME)".
    source: ""
    # A secret with certificates for the data source to refer to, as in sslrootcert=/etc/stan-sql/ca.crt
    tls:
      secretName: ""
    # Other keys of the `sql_options` section, such as max_open_conns: 20
    options: {}
  # A one-node cluster can grow later, but a standalone server (enabled: false) cannot. A single node with SQL is always standalone.
  cluster:
    enabled: true
    logPath: /data/stan/log
    # The name of this cluster group, if several clusters partition the channels. See `partitioning`.
    group: ""
    # Other keys of the `cluster` section, such as allow_add_remove_node: true
    options: {}
  # An FT group instead of a cluster: the servers share a volume or a database, and one of them is active.
  # ft: {group: orders}
  # Serve only the channels in limits.channels. Install one Helm release per partition, all with the same stan.clusterID.
  # Connect them through the same stan.nats.url or with cluster.extraRoutes.
  partitioning:
    enabled: false
  # Encryption at rest. Messages cannot be read without the key, so keep the secret even after you disable encryption.
  encryption:
    enabled: false
    # {name: stan-encryption, key: key}
    secret: {}
    # AES or CHACHA. If empty, the server chooses by CPU architecture.
    cipher: ""
  # Archive the messages that limits remove. Requires store.type=file. See docs/operate/archive.md.
  backup:
    enabled: false
    # The script runs in the server's container, with the variables of `env`. It must move or delete the files $2 and $3 of channel $1.
    # The minimal image has no shell, so begin the script with #!/opt/nats-streaming-server/bin/python there.
    backupScript: ""
  volume:
    # An FT group with a file store requires an existing ReadWriteMany claim:
    # persistentVolumeClaim: {claimName: shared}
    enabled: true
    mount: /data/stan
    # The default limits allow 100 GB. `helm upgrade` alone cannot change the size: see docs/reference/kubernetes.md.
    storageSize: 10Gi
    accessModes: ReadWriteOnce
    storageClass: ""
    # For the data claims, including the one that a restore creates. Like the size, `helm upgrade` alone cannot change it:
    # recreate the StatefulSet. Existing claims do not change.
    merge: {}

# Settings of the embedded NATS servers. Ignored if stan.nats.url is set.
nats:
  # Whether to advertise the addresses of the other nodes to clients.
  advertise: true
  connectRetries: 30
  pingInterval: ""
  # maxConnections, maxSubscriptions, maxControlLine, maxPayload, writeDeadline, maxPending, maxPings, lameDuckDuration
  limits: {}
  # debug, trace, logtime, connectErrorReports, reconnectErrorReports
  logging: {}
  # TLS for clients: {secret: {name: stan-tls}, cert: tls.crt, key: tls.key, ca: ca.crt}. Setting `ca` requires client certificates.
  # The optional keys are verify, verifyAndMap, insecure, timeout and curvePreferences.
  tls: {}
  # Any other NATS configuration key, such as authorization or leafnodes. Of `cluster`, only the user, password and timeout in
  # `authorization` apply: see docs/reference/kubernetes.md.
  config: {}
cluster:
  # Routes to the NATS servers of other Helm releases, such as nats://stan-us-0.stan-us:6222
  extraRoutes: []
  # TLS for routes between nodes, in the same format as nats.tls. `ca` is required.
  tls: {}

# Environment variables of the server container, in Kubernetes format. Use them to pass credentials from secrets.
env: []

# Backups of a file store. See docs/operate/kubernetes.md.
# The Jobs need the stan-admin of this chart's version. If the servers' tag is an earlier X.Y.Z, X.Y.Z-minimal or X.Y.Z-drop-in, they
# use the chart's version with the same repository and suffix, and without a digest, so your registry must have it. With any other
# tag, they use the servers' image. If that is older than the chart, set another one in cronJob.merge and restoreJob.merge.
backup:
  # An existing claim for the backup files. The first server's machine must be able to mount it.
  claimName: ""
  # The schedule of the CronJob, such as "0 3 * * *". If empty, there is no CronJob.
  schedule: ""
  # The number of backups to keep. Those of earlier stores stay until you delete them.
  keep: 7
  # A backup omits the embedded JetStream's streams and consumers, and fails if a restore would lose any. Set this once you
  # back them up separately. See docs/operate/jetstream/storage.md.
  withoutStreams: false
  # The file that the verify Job checks, and the file or pattern that the restore Job reads. Set them only for `helm template`.
  # deploy/k8s/restore.sh needs neither.
  verify: ""
  restore: ""
  # The Jobs have the server's `resources`, but request only 50m of CPU and 96Mi of memory. This value is merged into that.
  # A request above its limit is lowered to the limit.
  resources: {}
  # In these objects, the container is called stan-admin. restoreJob also applies to the verify Job, and as a strategic
  # merge patch to the Jobs of restore.sh, which sets their commands itself.
  # A backup Job is stopped after 20 hours. To change that, merge spec.jobTemplate.spec.activeDeadlineSeconds.
  cronJob:
    merge: {}
  restoreJob:
    merge: {}

# A `stan-admin compact` or `encrypt` command that each pod runs before its server starts, such as [compact, --decompress].
# Remove it afterwards. See docs/reference/kubernetes.md.
maintenance: []

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}
  merge: {}
# The Service that gives the pods their DNS names.
headlessService:
  merge: {}
statefulSet:
  merge: {}
# The server's container. Its env, envFrom, image, imagePullPolicy, securityContext and resources also apply to `maintenance` and,
# apart from the requests, to the Jobs.
container:
  merge: {}
configMap:
  merge: {}
# The Secret for store.sql.source.
sqlSecret:
  merge: {}
# The Secret for the password or token of stan.auth.
loginSecret:
  merge: {}
# Without the budget, draining machines can evict several pods at once and leave a cluster without a quorum.
podDisruptionBudget:
  enabled: true
  merge: {}

# A ServiceMonitor for the Prometheus operator. The server exposes metrics on port 8222, so there is no exporter container.
exporter:
  serviceMonitor:
    enabled: false
    namespace: ""
    labels: {}
    annotations: {}
    interval: ""
    scrapeTimeout: ""
    merge: {}

networkPolicy:
  enabled: true
  # The NetworkPolicy peers that may connect. An empty `clients` list allows all. The monitoring port has no authentication.
  # `clients` also covers the leafnodes, websocket and mqtt ports of nats.config. A gateway needs its own policy in extraObjects.
  clients: []
  monitoring:
    - podSelector: {}
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
  merge: {}

startupProbe:
  httpGet:
    path: /healthz?kind=live
    port: monitor
  periodSeconds: 2
  failureThreshold: 300
livenessProbe:
  httpGet:
    path: /healthz?kind=live
    port: monitor
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
# Do not add `leader=1`: it fails on every pod during an election.
readinessProbe:
  httpGet:
    path: /healthz?kind=ready
    port: monitor
  periodSeconds: 2
  timeoutSeconds: 2

# The StatefulSet's update strategy. Set {type: OnDelete} for a cluster that Argo CD or Flux manages: see docs/reference/kubernetes.md.
# If empty, Kubernetes uses RollingUpdate. Set that type only for a partition, because upgrade.sh then cannot guard the first pod.
updateStrategy: {}

resources:
  requests:
    cpu: 250m
    memory: 256Mi
# Additions to the server pods, in Kubernetes format. The data volume is called `data`, or NAME-pvc with formerChart.
podAnnotations: {}
podLabels: {}
initContainers: []
extraVolumes: []
extraVolumeMounts: []
securityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
serviceAccountName: ""
priorityClassName: ""
# If empty, each pod is scheduled on a different machine.
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
