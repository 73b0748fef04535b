# Three nodes on one machine. The dashboard is at http://127.0.0.1:9101/.
# Only the nodes mount the volume "key". Each application gets a credential:
#   docker compose exec node-1 mosaik key issue web --role write --output /tmp/web.key
#   (umask 077; docker compose exec -T node-1 cat /tmp/web.key > web.key)
name: mosaik

x-container: &container
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  init: true
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  environment:
    MOSAIK_NETWORK__NAME: mosaik
    MOSAIK_NETWORK__BOOTSTRAP: node-1:4433,node-2:4433,node-3:4433
    MOSAIK_CONSENSUS__BOOTSTRAP_EXPECT: "3"
  depends_on:
    key: {condition: service_completed_successfully}
  mem_limit: 512m  # A KeyValue store gets a quota that fits this: 96 MiB.
  restart: unless-stopped
  stop_grace_period: 60s  # A web server may take 30 s, and then a leader waits 8 s for its tasks.

services:
  # Generates the group key once. A Compose secret keeps the owner that its file has on the host,
  # so the image's user could not read it.
  key:
    <<: *container
    entrypoint: [sh, -c]
    command: ["test -e /etc/mosaik/group.key || mosaik key generate /etc/mosaik/group.key"]
    volumes: ["key:/etc/mosaik"]
    healthcheck: {disable: true}

  node-1:
    <<: *node
    hostname: node-1  # The member's name. The default changes whenever the container is recreated.
    volumes: ["key:/etc/mosaik:ro", "data-1:/var/lib/mosaik"]
    ports: ["127.0.0.1:9101:9100"]

  node-2:
    <<: *node
    hostname: node-2
    volumes: ["key:/etc/mosaik:ro", "data-2:/var/lib/mosaik"]
    ports: ["127.0.0.1:9102:9100"]

  node-3:
    <<: *node
    hostname: node-3
    volumes: ["key:/etc/mosaik:ro", "data-3:/var/lib/mosaik"]
    ports: ["127.0.0.1:9103:9100"]

volumes:
  key:
  data-1:
  data-2:
  data-3:
