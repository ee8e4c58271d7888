# Three nodes behind HAProxy on one machine, for data that is kept. See docs/topics/docker.md.
#
# It needs an image from ../docker, and the files from `create-secrets`. `.env` has the addresses and ports.

x-meridian: &meridian
  image: ${MERIDIAN_IMAGE:-localhost/meridian}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: &logging
    driver: local

x-node: &node
  <<: *meridian
  restart: unless-stopped
  # Longer than shutdown_delay and drain_timeout together.
  stop_grace_period: 30s
  secrets: [cluster_secret, password]
  env_file: ./secrets/environment
  # The root is read-only, and imports and migrations need temporary files.
  tmpfs: [/tmp]

x-settings: &settings
  MERIDIAN_LISTEN: 0.0.0.0:7400
  MERIDIAN_CLIENT_TOPOLOGY: none
  MERIDIAN_JOIN: ${NETWORK_PREFIX}.11,${NETWORK_PREFIX}.12,${NETWORK_PREFIX}.13
  MERIDIAN_CLUSTER_SECRET_FILE: /run/secrets/cluster_secret
  MERIDIAN_PASSWORD_FILE: /run/secrets/password
  MERIDIAN_PROXY_PROTOCOL_FROM: ${NETWORK_PREFIX}.10
  MERIDIAN_SHUTDOWN_DELAY: 3s
  # Empty variables count as unset.
  MERIDIAN_KEY_FILE: ${KEY_FILE:-}
  MERIDIAN_BACKUP_KEY_FILE: ${BACKUP_KEY_FILE:-}

x-volumes:
  - &keys ./secrets/keys:/keys:ro
  - &backups ${BACKUPS:-backups}:/backups

# A command that runs to its end at every `up`.
x-job: &job
  <<: *meridian
  restart: on-failure
  healthcheck: {disable: true}
  secrets: [cluster_secret]
  environment:
    MERIDIAN_ADDRESS: ${NETWORK_PREFIX}.11:7400
    MERIDIAN_CLUSTER_SECRET_FILE: /run/secrets/cluster_secret

services:
  node-1:
    <<: *node
    environment: {<<: *settings, MERIDIAN_ZONE: a}
    networks: {default: {ipv4_address: "${NETWORK_PREFIX}.11"}}
    volumes: ["node-1:/var/lib/meridian", *keys, *backups]

  node-2:
    <<: *node
    environment: {<<: *settings, MERIDIAN_ZONE: b}
    networks: {default: {ipv4_address: "${NETWORK_PREFIX}.12"}}
    volumes: ["node-2:/var/lib/meridian", *keys, *backups]

  node-3:
    <<: *node
    environment: {<<: *settings, MERIDIAN_ZONE: c}
    networks: {default: {ipv4_address: "${NETWORK_PREFIX}.13"}}
    volumes: ["node-3:/var/lib/meridian", *keys, *backups]

  # Creates the cluster unless it exists.
  init:
    <<: *job
    command: [init]
    depends_on: [node-1, node-2, node-3]

  # Makes `meridian db env` print the address of HAProxy.
  endpoint:
    <<: *job
    command: [endpoint, set, local, "redis://${PUBLIC_HOST}:${REDIS_PORT}", "http://${PUBLIC_HOST}:${HTTP_PORT}"]
    depends_on: {init: {condition: service_completed_successfully}}

  haproxy:
    image: ${HAPROXY_IMAGE:-haproxy:3.2}
    command: [haproxy, -W, -db, -f, /usr/local/etc/haproxy/haproxy.cfg]
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging: *logging
    environment: {NETWORK_PREFIX: "${NETWORK_PREFIX}"}
    networks: {default: {ipv4_address: "${NETWORK_PREFIX}.10"}}
    ports: ["${PUBLISH_ADDRESS}:${REDIS_PORT}:6379", "${PUBLISH_ADDRESS}:${HTTP_PORT}:8079"]
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]

networks:
  default:
    ipam:
      config:
        # Other containers get their addresses from ip_range, so none can take the trusted address of HAProxy.
        - subnet: ${NETWORK_PREFIX}.0/24
          gateway: ${NETWORK_PREFIX}.1
          ip_range: ${NETWORK_PREFIX}.128/25

secrets:
  cluster_secret: {file: ./secrets/cluster_secret}
  password: {file: ./secrets/password}

volumes:
  node-1:
  node-2:
  node-3:
  backups:
