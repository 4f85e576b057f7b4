apiVersion: v2
name: danube
description: A Danube message broker, or a cluster of them, each with a volume of its own
type: application
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.25.0-0"
keywords: [messaging, queue, streaming]
