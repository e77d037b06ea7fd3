# A Prometheus configuration for a cluster with TLS. Paths are relative to this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: ringwood
    scheme: https
    tls_config:
      ca_file: ca.crt
    authorization:
      # ringwood token create prometheus --role monitor > ringwood.token
      credentials_file: ringwood.token
    static_configs:
      - targets: ["n1:7400", "n2:7400", "n3:7400"]
