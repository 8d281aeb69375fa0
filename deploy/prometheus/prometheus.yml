# Scrapes three d-engine nodes. Adjust the addresses, and the TLS and access control settings.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: d-engine
    # Use the client port, or the port of `http.listen` if that is set.
    static_configs:
      - targets: ["10.0.0.1:9081", "10.0.0.2:9081", "10.0.0.3:9081"]
    # If the port uses TLS, each target must be a name or address in that node's certificate:
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/d-engine/nodes-ca.pem
    #   # If the nodes require client certificates:
    #   cert_file: /etc/prometheus/d-engine/client.pem
    #   key_file: /etc/prometheus/d-engine/client.key
    # If access control is on, give the token of any user:
    # authorization:
    #   credentials_file: /etc/prometheus/d-engine/token
