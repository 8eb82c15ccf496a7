# Prometheus scrapes the file /metrics/metrics of a web server.
services:
  prometheus:
    image: prometheus:test
    restart: unless-stopped
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - data:/prometheus

  exporter:
    image: busybox:gary
    restart: unless-stopped
    command: httpd -f -p 9100 -h /metrics
    init: true
    tmpfs: /metrics

volumes:
  data:
