# Scrapes one local broker and evaluates the rules in alerts.yml. Requires Prometheus 2.28 or later:
# `prometheus --config.file prometheus.yml`.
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
    # A broker with the default series limits stays below both of these. Prometheus rejects a scrape
    # that exceeds either.
    sample_limit: 20000
    body_size_limit: 8MB
