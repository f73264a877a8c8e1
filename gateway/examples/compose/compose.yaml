# One gateway with a production configuration. The manual's page guide/containers.md has the commands for the first start.
name: mqe-gateway

services:
  gateway:
    image: mqe-gateway:0.1.14
    # The image comes from the release's archive. A registry's image of this name would be somebody else's.
    pull_policy: never
    restart: unless-stopped
    # Reaps the programs that triggers and services start.
    init: true
    stop_grace_period: 60s
    ports:
      - 1414:1414 # MQ applications
      - 7414:7414 # native devices
      - 8883:8883 # MQTT devices
      - 127.0.0.1:9414:9414 # the admin API and the console
      - 127.0.0.1:9415:9415 # health checks and metrics
    volumes:
      - config:/etc/mqe-gateway
      - data:/var/lib/mqe-gateway
      - backups:/var/backups/mqe-gateway
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:9415/readyz"]
      interval: 10s
      # A start may rebuild the index of a large store.
      start_period: 30m
    ulimits:
      nofile: 524288
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

volumes:
  config:
  data:
  backups:
