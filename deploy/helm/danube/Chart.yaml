apiVersion: v2
name: danube
description: A standalone Danube message broker or a cluster, with one persistent volume per broker
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.25.0-0"
keywords: [messaging, queue, streaming]
