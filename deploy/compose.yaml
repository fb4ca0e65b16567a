# Three replicas of the counter on one host, at ports 8001 to 8003: see docs/containers.md.
x-replica: &replica
  image: ${SERVICE_IMAGE:-counter:0.1.0}
  entrypoint: [/outlive/bin/outlive, serve, --]
  command: [python3, ledger.py]
  restart: unless-stopped
  read_only: true
  depends_on:
    install: {condition: service_completed_successfully}

x-settings: &settings
  OUTLIVE_FILES: data
  OUTLIVE_COPY: "true" # also where the working directory is the user's home
  OUTLIVE_DATA_DIR: /var/lib/outlive
  OUTLIVE_HOST_CLUSTER: counter
  OUTLIVE_HOST_HOSTS: r1 r2 r3
  OUTLIVE_HOST_INSECURE: "true" # their network is theirs alone

services:
  install:
    image: ${OUTLIVE_IMAGE:-outlive:0.1.0}
    user: "0" # a new volume belongs to root
    command: [install, /volume]
    volumes: ["outlive:/volume"]
  r1:
    <<: *replica
    environment: {<<: *settings, OUTLIVE_HOST_NAME: r1}
    ports: ["127.0.0.1:8001:8000"]
    volumes: ["outlive:/outlive:ro", "r1:/var/lib/outlive"]
  r2:
    <<: *replica
    environment: {<<: *settings, OUTLIVE_HOST_NAME: r2}
    ports: ["127.0.0.1:8002:8000"]
    volumes: ["outlive:/outlive:ro", "r2:/var/lib/outlive"]
  r3:
    <<: *replica
    environment: {<<: *settings, OUTLIVE_HOST_NAME: r3}
    ports: ["127.0.0.1:8003:8000"]
    volumes: ["outlive:/outlive:ro", "r3:/var/lib/outlive"]

volumes: {outlive: {}, r1: {}, r2: {}, r3: {}}
