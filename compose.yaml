# A three-node cluster on one machine:
#
#   docker compose up --detach
#   curl -X PUT http://127.0.0.1:8101/kv/greeting -d hello
#   curl http://127.0.0.1:8103/kv/greeting
#
# `docker compose down` keeps the data, and `docker compose down --volumes` deletes it.

x-image: &image
  image: ${DUNLIN_IMAGE:-dunlin}
  pull_policy: never

x-node: &node
  <<: *image
  command: [serve, --config, /etc/dunlin/node.toml]
  depends_on:
    init: {condition: service_completed_successfully}
  restart: unless-stopped
  # Must exceed limits.drain_period plus twice limits.shutdown_timeout, with time left to close the log.
  stop_grace_period: 90s

x-environment: &environment
  # Clients need no credentials until a user or token exists, so the ports are published only on the host's loopback
  # address.
  DUNLIN_TLS_ALLOW_INSECURE_HTTP: "true"

services:
  # Generates the cluster's keys and first layout, unless they exist.
  init:
    <<: *image
    build: .
    command: [cluster, init, --shared, --if-absent, --nodes, "a=a:7400,b=b:7400,c=c:7400", --dir, /data]
    healthcheck: {disable: true}
    volumes: ["cluster:/data"]
  a:
    <<: *node
    environment:
      <<: *environment
      DUNLIN_NODE_NAME: a
      DUNLIN_NODE_ADVERTISE_ADDRESS: a:7400
    ports: ["127.0.0.1:8101:8101"]
    volumes: ["cluster:/etc/dunlin:ro", "data-a:/data"]
  b:
    <<: *node
    environment:
      <<: *environment
      DUNLIN_NODE_NAME: b
      DUNLIN_NODE_ADVERTISE_ADDRESS: b:7400
    ports: ["127.0.0.1:8102:8101"]
    volumes: ["cluster:/etc/dunlin:ro", "data-b:/data"]
  c:
    <<: *node
    environment:
      <<: *environment
      DUNLIN_NODE_NAME: c
      DUNLIN_NODE_ADVERTISE_ADDRESS: c:7400
    ports: ["127.0.0.1:8103:8101"]
    volumes: ["cluster:/etc/dunlin:ro", "data-c:/data"]

volumes:
  cluster:
  data-a:
  data-b:
  data-c:
