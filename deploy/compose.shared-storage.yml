# Makes the cluster of compose.yml use a volume as shared storage instead of replication:
#
#   docker compose -f deploy/compose.yml -f deploy/compose.shared-storage.yml up --build
#
# docs/running.md describes how to move such a cluster to replication.
services:
  one:
    volumes: ["shared:/var/lib/danube-shared"]
  two:
    volumes: ["shared:/var/lib/danube-shared"]
  three:
    volumes: ["shared:/var/lib/danube-shared"]
  # A one-off job that configures shared storage.
  storage:
    build: ..
    depends_on:
      one: {condition: service_healthy}
    command: [ctl, cluster, storage, shared-fs, --root, /var/lib/danube-shared, --endpoint, "http://one:6650"]

volumes:
  shared:
