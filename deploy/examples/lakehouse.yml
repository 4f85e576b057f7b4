# Exports a topic to an Iceberg table; see lakehouse.md. With the Debian package, install it as
# /etc/danube/lakehouse.yml with group danube and mode 0640, and add with `systemctl edit danube`:
#
#   [Service]
#   Environment=DANUBE_LAKEHOUSE_CONFIG=/etc/danube/lakehouse.yml
broker:
  address: 127.0.0.1:6650

catalog:
  type: rest
  properties:
    uri: https://catalog.example.org
    warehouse: s3://lake
    credential: CLIENT_ID:CLIENT_SECRET
    s3.endpoint: https://s3.example.org
    s3.region: us-east-1
    s3.access-key-id: ACCESS_KEY
    s3.secret-access-key: SECRET_KEY

topics:
  - namespace: default
    topic: orders
    table_name: orders

metrics_addr: 127.0.0.1:9464
