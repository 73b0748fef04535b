# Scrapes three mosaik nodes. Each needs `[monitoring] listen`, for example "0.0.0.0:9100".
# A target with a public name, such as node-1.example.com, also needs `[monitoring] allowed_hosts`.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  # The rule MosaikNodeDown expects a job name that starts with "mosaik".
  - job_name: mosaik
    static_configs:
      - targets: ["node-1:9100", "node-2:9100", "node-3:9100"]
