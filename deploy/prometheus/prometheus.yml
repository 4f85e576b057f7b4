# Scrapes one broker on this machine and evaluates the alerts beside this file. Prometheus 2.28 or
# later: `prometheus --config.file prometheus.yml`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: danube
    static_configs:
      # The HTTP address of `danube start`, one entry per broker.
      - targets: ["127.0.0.1:8080"]
    # A scrape with the default bounds stays below both; a broker that breaks its promise is dropped
    # rather than let in.
    sample_limit: 20000
    body_size_limit: 8MB
