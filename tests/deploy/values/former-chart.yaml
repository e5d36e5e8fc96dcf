# All kinds of values that the former `stan` chart has, for three nodes with files.
stan:
  image: registry.example/streaming:1
  pullPolicy: Always
  replicas: 3
  clusterID: orders
  logging: {debug: true, trace: null}
  nats: {url: null, serviceRoleAuth: {enabled: false, natsClusterName: null}}
  tls: {enabled: false, secretName: null, settings: {timeout: 3}}
  auth: {enabled: false}
store:
  type: file
  ft: {group: null}
  limits: {max_msgs: 0, max_bytes: "0", channels: {"orders.*": null, audit: {max_bytes: 1G, max_age: 1h}}}
  partitioning: {enabled: false}
  file: {path: /data/stan/store, options: {slice_max_msgs: 5}}
  cluster: {enabled: true, logPath: /data/stan/log}
  volume: {enabled: true, mount: /data/stan, storageSize: 1Gi, accessModes: ReadWriteOnce, storageClass: null}
  sql: {driver: postgres, source: ""}
  backup: {enabled: false}
exporter: {enabled: true, image: "exporter:0.6.2", args: [], serviceMonitor: {enabled: true, annotations: {a: b}, path: /metrics}}
nats:
  image: nats:2
  externalAccess: false
  advertise: true
  connectRetries: 30
  pingInterval: null
  limits: {maxConnections: null, maxPayload: null}
  logging: {debug: null, trace: null, logtime: null}
cluster: {enabled: true, noAdvertise: false, name: orders}
leafnodes: {enabled: false}
gateway: {enabled: false, name: default}
reloader: {enabled: true}
auth: {enabled: false}
securityContext: null
affinity: {}
readinessProbe: {httpGet: {path: /streaming/serverz, port: monitor}, timeoutSeconds: 2}
livenessProbe: {enabled: true, probe: {httpGet: {path: /, port: monitor}}}
clusterReadinessProbe: {enabled: false, probe: {periodSeconds: 10}}
