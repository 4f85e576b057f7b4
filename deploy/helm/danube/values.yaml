# 1 is a broker alone; 3 or more are a cluster, of which the first three vote. Before you lower it, unload and remove the
# last brokers as docs/cluster.md says. With `auth`, all of them need the same DANUBE_CLUSTER_SECRET in `extraEnv`.
brokers: 1

# Runs a single broker as a cluster of one, which more brokers can join. A release that has one broker needs an upgrade
# with this before one that raises `brokers`; one that has been a cluster needs it to go back to one broker.
clusterMode: false

image:
  repository: danube
  # The chart's appVersion when empty.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""

# Keys of the configuration file, as in docs/reference/configuration.md. Addresses and the data
# directory are the chart's own. With `auth: {mode: auto-tls}` only who has a token is let in; the first one
# is in /var/lib/danube/tls.
config:
  log_format: json

# What clients are told to connect to, host:port; the client service's name inside the cluster when
# empty. With several brokers it is a proxy that routes by the header x-danube-broker-url.
advertisedAddr: ""

# More variables for the broker, such as OTEL_EXPORTER_OTLP_ENDPOINT.
extraEnv: []

# More volumes for the pods, and where the broker sees them: a ReadWriteMany claim as shared storage, a private CA, or
# a file of credentials. The broker runs as user and group 10001.
extraVolumes: []
extraVolumeMounts: []

service:
  type: ClusterIP
  annotations: {}
  clientPort: 6650
  httpPort: 8080
  # Without `auth` nobody is asked who he is, so administration has a port of its own, which clients do not see. A
  # service for it is made only where somebody asks for it; `kubectl port-forward` needs none.
  admin:
    enabled: false
    port: 50051

persistence:
  size: 10Gi
  # The cluster's default when empty.
  storageClass: ""
  accessModes: [ReadWriteOnce]

resources:
  requests: {cpu: 250m, memory: 256Mi}
  limits: {memory: 1Gi}

serviceAccount:
  annotations: {}

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""

# For the Prometheus operator.
serviceMonitor:
  # With `auth`, Prometheus needs `config.auth.open_metrics: true`, or a scrape configuration with a token.
  enabled: false
  interval: 15s
  labels: {}
