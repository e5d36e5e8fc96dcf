apiVersion: v2
name: stan
description: A server for NATS Streaming (STAN) applications, as a single node or a cluster
type: application
version: 0.18.0
appVersion: 0.18.0
kubeVersion: ">=1.25.0-0"
