# A three-node cluster in containers on one machine. For a local cluster without containers, use `dunlin dev`.
# Run these commands in this directory:
#
#   export UID                                          # run the containers as your user
#   docker compose build
#   docker compose run --rm init                        # once: writes keys and settings to ./cluster
#   docker compose up --detach a b c
#   curl http://127.0.0.1:8101/cluster

x-node: &node
  image: dunlin
  user: "${UID:-0}"
  command: [serve, --config, /srv/dunlin/node.toml]
  environment:
    # HTTP is unauthenticated, so the ports are published only on the host's loopback address.
    DUNLIN_NODE_HTTP_ADDRESS: 0.0.0.0:8101
    DUNLIN_TLS_ALLOW_INSECURE_HTTP: "true"
  restart: on-failure
  stop_grace_period: 90s

services:
  a:
    <<: *node
    build:
      context: ..
      dockerfile: configs/Dockerfile
    ports: ["127.0.0.1:8101:8101"]
    volumes: ["./cluster/a:/srv/dunlin"]
  b:
    <<: *node
    ports: ["127.0.0.1:8102:8101"]
    volumes: ["./cluster/b:/srv/dunlin"]
  c:
    <<: *node
    ports: ["127.0.0.1:8103:8101"]
    volumes: ["./cluster/c:/srv/dunlin"]
  init:
    image: dunlin
    user: "${UID:-0}"
    profiles: [init]
    network_mode: none
    command: [cluster, init, --nodes, "a=a:7400,b=b:7400,c=c:7400", --dir, /srv/cluster]
    volumes: [".:/srv"]
