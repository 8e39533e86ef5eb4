# Scrapes every coordinator; figures of jobs and nodes come from the one that leads. Each request shows a token:
#     (umask 077; convoy token --read-only --hours 8760 > /etc/prometheus/convoy.token)
#     (umask 077; convoy token --read-only --hours 8760 --for-agents > /etc/prometheus/convoy-agents.token)
# Copy authority.pem from the credentials of a coordinator. For a cluster with a key, remove `scheme` and `tls_config`.
rule_files: [alerts.yml]

scrape_configs:
  - job_name: convoy
    # Jobs of Convoy are labelled `job` as well; Prometheus' own label of this name would hide them.
    honor_labels: true
    scrape_interval: 10s
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/authority.pem
      server_name: coordinator.convoy.invalid
    authorization:
      credentials_file: /etc/prometheus/convoy.token
    static_configs:
      - targets: ["10.0.0.1:7700", "10.0.0.2:7700", "10.0.0.3:7700"]

  # How busy nodes, their accelerators and workers are; where `metrics_listen` of the agents names such an address.
  - job_name: convoy-agents
    honor_labels: true
    scrape_interval: 10s
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/authority.pem
      server_name: node.convoy.invalid
    authorization:
      credentials_file: /etc/prometheus/convoy-agents.token
    static_configs:
      - targets: ["10.0.1.11:7710", "10.0.1.12:7710"]
