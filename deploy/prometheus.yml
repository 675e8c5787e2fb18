# Sample Prometheus configuration. README.md explains how to create the token file.
rule_files: [prometheus-rules.yml]
scrape_configs:
  - job_name: horae  # The alert rules expect this name.
    scrape_interval: 10s
    authorization:
      credentials_file: horae.token
    # If the API uses TLS:
    # scheme: https
    # tls_config: {ca_file: ca.pem}
    static_configs:
      - targets: ["10.0.0.1:8101", "10.0.0.2:8101", "10.0.0.3:8101"]
