# Scrapes three Holdfast nodes that listen with TLS and a token; see docs/monitoring.md.
# Paths are relative to this file. Copy the CA certificate, the token and alerts.yml next to it.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: holdfast
    scheme: https
    authorization:
      credentials_file: holdfast.token
    tls_config:
      ca_file: holdfast-ca.pem
    static_configs:
      # A node's own certificate has its name and its address, so either works here.
      - targets: ["n1:7402", "n2:7402", "n3:7402"]
