# A lab on one machine: three regions of three nodes, each of which serves clients too. See docs/topics/docker.md.
#
# It takes the image that one of the files in ../docker makes, and the files from `create-secrets`.
# Each region has a network of its own, and `wan` connects them all. `lab` cuts a region off by taking its nodes from `wan`.

x-node: &node
  image: &image ${MERIDIAN_IMAGE:-localhost/meridian}
  restart: unless-stopped
  # Longer than drain_timeout.
  stop_grace_period: 30s
  # While a region is cut off, Docker does not know the names of its nodes. Nobody else is asked, and nobody waits long.
  dns: 127.0.0.1
  dns_opt: ["timeout:1", "attempts:1"]
  secrets: [cluster_secret, password]

x-settings: &settings
  MERIDIAN_LISTEN: 0.0.0.0:7400
  MERIDIAN_CLIENT_TOPOLOGY: none
  # For clients of Redis Cluster on the host. Those in containers have the listener `inside`.
  MERIDIAN_CLUSTER_LISTEN: 0.0.0.0:7000
  MERIDIAN_JOIN: fra-1,fra-2,fra-3,iad-1,iad-2,iad-3,sin-1,sin-2,sin-3
  # Regions are as far apart as in the world. Failure detection allows for the longest round trip.
  MERIDIAN_WAN: ${MERIDIAN_WAN-known}
  MERIDIAN_ROUND_TRIP: ${MERIDIAN_ROUND_TRIP-220ms}
  MERIDIAN_CLUSTER_SECRET_FILE: /run/secrets/cluster_secret
  MERIDIAN_PASSWORD_FILE: /run/secrets/password
  # `meridian drill` may break the nodes.
  MERIDIAN_DRILLS: "true"

services:
  # Creates the cluster when all nodes were started. If it is there already, this does nothing.
  init:
    image: *image
    command: [init, --address, fra-1]
    restart: on-failure
    healthcheck: {disable: true}
    secrets: [cluster_secret]
    environment:
      MERIDIAN_CLUSTER_SECRET_FILE: /run/secrets/cluster_secret
    networks: [wan]
    depends_on: [fra-1, fra-2, fra-3, iad-1, iad-2, iad-3, sin-1, sin-2, sin-3]

  fra-1:
    <<: *node
    environment:
      <<: *settings
      MERIDIAN_REGION: fra
      MERIDIAN_ADVERTISE: fra-1
      MERIDIAN_CLIENT_ADVERTISE: 127.0.0.1:6101
      MERIDIAN_CLUSTER_ADVERTISE: 127.0.0.1:7101
      MERIDIAN_LISTENER: name=inside,kind=cluster,listen=0.0.0.0:7001,advertise=fra-1:7001
    labels: {meridian.region: fra}
    networks: [fra, wan]
    ports: ["127.0.0.1:6101:6379", "127.0.0.1:7101:7000", "127.0.0.1:8101:8079"]
    volumes: ["fra-1:/var/lib/meridian"]

  fra-2:
    <<: *node
    environment:
      <<: *settings
      MERIDIAN_REGION: fra
      MERIDIAN_ADVERTISE: fra-2
      MERIDIAN_CLIENT_ADVERTISE: 127.0.0.1:6102
      MERIDIAN_CLUSTER_ADVERTISE: 127.0.0.1:7102
      MERIDIAN_LISTENER: name=inside,kind=cluster,listen=0.0.0.0:7001,advertise=fra-2:7001
    labels: {meridian.region: fra}
    networks: [fra, wan]
    ports: ["127.0.0.1:6102:6379", "127.0.0.1:7102:7000", "127.0.0.1:8102:8079"]
    volumes: ["fra-2:/var/lib/meridian"]

  fra-3:
    <<: *node
    environment:
      <<: *settings
      MERIDIAN_REGION: fra
      MERIDIAN_ADVERTISE: fra-3
      MERIDIAN_CLIENT_ADVERTISE: 127.0.0.1:6103
      MERIDIAN_CLUSTER_ADVERTISE: 127.0.0.1:7103
      MERIDIAN_LISTENER: name=inside,kind=cluster,listen=0.0.0.0:7001,advertise=fra-3:7001
    labels: {meridian.region: fra}
    networks: [fra, wan]
    ports: ["127.0.0.1:6103:6379", "127.0.0.1:7103:7000", "127.0.0.1:8103:8079"]
    volumes: ["fra-3:/var/lib/meridian"]

  iad-1:
    <<: *node
    environment:
      <<: *settings
      MERIDIAN_REGION: iad
      MERIDIAN_ADVERTISE: iad-1
      MERIDIAN_CLIENT_ADVERTISE: 127.0.0.1:6201
      MERIDIAN_CLUSTER_ADVERTISE: 127.0.0.1:7201
      MERIDIAN_LISTENER: name=inside,kind=cluster,listen=0.0.0.0:7001,advertise=iad-1:7001
    labels: {meridian.region: iad}
    networks: [iad, wan]
    ports: ["127.0.0.1:6201:6379", "127.0.0.1:7201:7000", "127.0.0.1:8201:8079"]
    volumes: ["iad-1:/var/lib/meridian"]

  iad-2:
    <<: *node
    environment:
      <<: *settings
      MERIDIAN_REGION: iad
      MERIDIAN_ADVERTISE: iad-2
      MERIDIAN_CLIENT_ADVERTISE: 127.0.0.1:6202
      MERIDIAN_CLUSTER_ADVERTISE: 127.0.0.1:7202
      MERIDIAN_LISTENER: name=inside,kind=cluster,listen=0.0.0.0:7001,advertise=iad-2:7001
    labels: {meridian.region: iad}
    networks: [iad, wan]
    ports: ["127.0.0.1:6202:6379", "127.0.0.1:7202:7000", "127.0.0.1:8202:8079"]
    volumes: ["iad-2:/var/lib/meridian"]

  iad-3:
    <<: *node
    environment:
      <<: *settings
      MERIDIAN_REGION: iad
      MERIDIAN_ADVERTISE: iad-3
      MERIDIAN_CLIENT_ADVERTISE: 127.0.0.1:6203
      MERIDIAN_CLUSTER_ADVERTISE: 127.0.0.1:7203
      MERIDIAN_LISTENER: name=inside,kind=cluster,listen=0.0.0.0:7001,advertise=iad-3:7001
    labels: {meridian.region: iad}
    networks: [iad, wan]
    ports: ["127.0.0.1:6203:6379", "127.0.0.1:7203:7000", "127.0.0.1:8203:8079"]
    volumes: ["iad-3:/var/lib/meridian"]

  sin-1:
    <<: *node
    environment:
      <<: *settings
      MERIDIAN_REGION: sin
      MERIDIAN_ADVERTISE: sin-1
      MERIDIAN_CLIENT_ADVERTISE: 127.0.0.1:6301
      MERIDIAN_CLUSTER_ADVERTISE: 127.0.0.1:7301
      MERIDIAN_LISTENER: name=inside,kind=cluster,listen=0.0.0.0:7001,advertise=sin-1:7001
    labels: {meridian.region: sin}
    networks: [sin, wan]
    ports: ["127.0.0.1:6301:6379", "127.0.0.1:7301:7000", "127.0.0.1:8301:8079"]
    volumes: ["sin-1:/var/lib/meridian"]

  sin-2:
    <<: *node
    environment:
      <<: *settings
      MERIDIAN_REGION: sin
      MERIDIAN_ADVERTISE: sin-2
      MERIDIAN_CLIENT_ADVERTISE: 127.0.0.1:6302
      MERIDIAN_CLUSTER_ADVERTISE: 127.0.0.1:7302
      MERIDIAN_LISTENER: name=inside,kind=cluster,listen=0.0.0.0:7001,advertise=sin-2:7001
    labels: {meridian.region: sin}
    networks: [sin, wan]
    ports: ["127.0.0.1:6302:6379", "127.0.0.1:7302:7000", "127.0.0.1:8302:8079"]
    volumes: ["sin-2:/var/lib/meridian"]

  sin-3:
    <<: *node
    environment:
      <<: *settings
      MERIDIAN_REGION: sin
      MERIDIAN_ADVERTISE: sin-3
      MERIDIAN_CLIENT_ADVERTISE: 127.0.0.1:6303
      MERIDIAN_CLUSTER_ADVERTISE: 127.0.0.1:7303
      MERIDIAN_LISTENER: name=inside,kind=cluster,listen=0.0.0.0:7001,advertise=sin-3:7001
    labels: {meridian.region: sin}
    networks: [sin, wan]
    ports: ["127.0.0.1:6303:6379", "127.0.0.1:7303:7000", "127.0.0.1:8303:8079"]
    volumes: ["sin-3:/var/lib/meridian"]

  # With `--profile metrics`: http://127.0.0.1:3000 has the boards.
  prometheus:
    image: ${PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v3.5.0}
    profiles: [metrics]
    networks: [fra, iad, sin]
    volumes: ["./prometheus.yml:/etc/prometheus/prometheus.yml:ro", "../alerts.yml:/etc/prometheus/alerts.yml:ro"]

  grafana:
    image: ${GRAFANA_IMAGE:-docker.io/grafana/grafana:12.1.0}
    profiles: [metrics]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      # Its default password is `admin`.
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
    networks: [fra]
    ports: ["127.0.0.1:3000:3000"]
    volumes: ["../grafana/provisioning:/etc/grafana/provisioning:ro", "../grafana/boards:/etc/grafana/boards:ro"]

secrets:
  cluster_secret: {file: ./secrets/cluster_secret}
  password: {file: ./secrets/password}

networks:
  fra:
  iad:
  sin:
  wan:
    name: meridian-wan
    # So clients on the host come through the network of the region, which stays when the region is cut off.
    internal: true

volumes:
  fra-1:
  fra-2:
  fra-3:
  iad-1:
  iad-2:
  iad-3:
  sin-1:
  sin-2:
  sin-3:
