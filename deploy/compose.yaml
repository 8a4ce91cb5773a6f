# Three nodes on one machine, with their APIs on 127.0.0.1:7701 to 7703. Build the image first, from the Dockerfile.
#
#   docker compose up                        with tokens and TLS
#   SECURITY=--insecure docker compose up    without: anyone who can reach a node has full access
name: campanile

x-container: &container
  image: campanile
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  depends_on:
    init: {condition: service_completed_successfully}
  environment:
    CAMPANILE_CLUSTER: &cluster 1=node1:7801,2=node2:7801,3=node3:7801
    CAMPANILE_DATA: /var/lib/campanile
    CAMPANILE_LISTEN: 0.0.0.0:7701
    CAMPANILE_PEER: 0.0.0.0:7801
  restart: unless-stopped
  stop_grace_period: 60s
  tmpfs: [/tmp]
  ulimits: {nofile: 65536}

services:
  # Creates the keys at the first start, and keeps them afterwards.
  init:
    <<: *container
    command: [init, /etc/campanile, --cluster, *cluster]
    healthcheck: {disable: true}
    volumes: ["keys:/etc/campanile"]

  node1:
    <<: *node
    command: [serve, --node=1, "${SECURITY:---config=/etc/campanile/node-1/campanile.toml}"]
    ports: ["127.0.0.1:7701:7701"]
    volumes: ["keys:/etc/campanile:ro", "data1:/var/lib/campanile"]

  node2:
    <<: *node
    command: [serve, --node=2, "${SECURITY:---config=/etc/campanile/node-2/campanile.toml}"]
    ports: ["127.0.0.1:7702:7701"]
    volumes: ["keys:/etc/campanile:ro", "data2:/var/lib/campanile"]

  node3:
    <<: *node
    command: [serve, --node=3, "${SECURITY:---config=/etc/campanile/node-3/campanile.toml}"]
    ports: ["127.0.0.1:7703:7701"]
    volumes: ["keys:/etc/campanile:ro", "data3:/var/lib/campanile"]

volumes:
  keys:
  data1:
  data2:
  data3:
