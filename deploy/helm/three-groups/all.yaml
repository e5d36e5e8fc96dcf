# Values shared by the three cluster groups. See docs/operate/groups/README.md. The Helm release names must match the routes below.
stan:
  replicas: 3
  clusterID: stan
store:
  partitioning: {enabled: true}
  # Allows `stan-admin groups balance`, which you need to rebalance the leaders.
  cluster: {options: {allow_add_remove_node: true}}
nats:
  # Log a failing route once a minute instead of once a second.
  logging: {reconnectErrorReports: 60}
cluster:
  extraRoutes:
    - nats://stan-eu-0.stan-eu:6222
    - nats://stan-eu-1.stan-eu:6222
    - nats://stan-eu-2.stan-eu:6222
    - nats://stan-us-0.stan-us:6222
    - nats://stan-us-1.stan-us:6222
    - nats://stan-us-2.stan-us:6222
    - nats://stan-asia-0.stan-asia:6222
    - nats://stan-asia-1.stan-asia:6222
    - nats://stan-asia-2.stan-asia:6222
