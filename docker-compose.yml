# Three brokers and three zkservers. The cluster survives the loss of one of each.
#
#     docker compose up --build --wait
#
#              from this machine             from containers in the network duolog_default
# Kafka        127.0.0.1:9092, 9093, 9094    kbroker-1:19092, kbroker-2:19092, kbroker-3:19092
# ZooKeeper    127.0.0.1:2181, 2182, 2183    zkserver-1:2181, zkserver-2:2181, zkserver-3:2181
# Console    http://127.0.0.1:8080
# Registry   http://127.0.0.1:8081         http://registry:8081
#
# Clients are not authenticated, so the ports are published on 127.0.0.1 only.
# docs/operate/kbroker-cluster.md describes how to operate the cluster.
name: duolog

x-daemon: &daemon
  image: duolog:local
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 30s  # a broker hands over its leaderships and syncs its logs
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: local  # rotates the logs

x-healthcheck: &healthcheck
  interval: 2s
  timeout: 5s
  retries: 5
  start_period: 60s

# Defaults of the command line: docker compose exec kbroker-1 duolog cluster health
x-addresses: &addresses
  DUOLOG_BOOTSTRAP_SERVERS: kbroker-1:19092,kbroker-2:19092,kbroker-3:19092
  DUOLOG_ZOOKEEPER: &zookeeper zkserver-1:2181,zkserver-2:2181,zkserver-3:2181

x-zkserver: &zkserver
  <<: *daemon
  environment:
    <<: *addresses
    ZKSERVER_HOST: 0.0.0.0
    ZKSERVER_HTTP_HOST: 0.0.0.0
    ZKSERVER_HTTP_PORT: "7000"
    ZKSERVER_HTTP_COMMANDS: "false"
    ZKSERVER_FOUR_LETTER_WORDS: conf,envi,isro,mntr,ruok,srvr,stat,vrfy
    ZKSERVER_INSECURE: "true"
    ZKSERVER_ENSEMBLE_ID: "1"
    # With client ports here, Curator would switch to these names, which the host cannot resolve.
    ZKSERVER_SERVERS: 1=zkserver-1:2888,2=zkserver-2:2888,3=zkserver-3:2888
  healthcheck:
    <<: *healthcheck
    test: [CMD, duolog-ready, "7000"]

x-kbroker: &kbroker
  <<: *daemon
  environment:
    <<: *addresses
    KBROKER_ZOOKEEPER: *zookeeper
    KBROKER_HOST: 0.0.0.0
    KBROKER_METRICS_PORT: "7071"
    KBROKER_INSECURE: "true"
    KBROKER_LISTENERS: INTERNAL://0.0.0.0:19092,HOST://0.0.0.0:9092
    KBROKER_INTER_BROKER_LISTENER_NAME: INTERNAL
    KBROKER_DEFAULT_REPLICATION_FACTOR: "3"  # even for a client that comes before the last broker
  # A broker waits for the quorum itself. This line makes the zkservers stop last.
  depends_on: [zkserver-1, zkserver-2, zkserver-3]
  healthcheck:
    <<: *healthcheck
    test: [CMD, duolog-ready, "7071"]

x-web: &web
  <<: *daemon
  environment: *addresses
  depends_on: [kbroker-1, kbroker-2, kbroker-3]
  tmpfs: [/tmp]  # for protoc

services:
  zkserver-1:
    <<: *zkserver
    build:  # the image of all services
      context: .
      args:
        BASE: ${DUOLOG_BASE:-python:3.14-slim}
    command: zkserver --server-id 1
    ports: ["127.0.0.1:2181:2181"]
    volumes: ["zkserver-1:/data"]
  zkserver-2:
    <<: *zkserver
    command: zkserver --server-id 2
    ports: ["127.0.0.1:2182:2181"]
    volumes: ["zkserver-2:/data"]
  zkserver-3:
    <<: *zkserver
    command: zkserver --server-id 3
    ports: ["127.0.0.1:2183:2181"]
    volumes: ["zkserver-3:/data"]
  kbroker-1:
    <<: *kbroker
    command: kbroker --broker-id 1 --advertised-listeners INTERNAL://kbroker-1:19092,HOST://127.0.0.1:9092
    ports: ["127.0.0.1:9092:9092"]
    volumes: ["kbroker-1:/data"]
  kbroker-2:
    <<: *kbroker
    command: kbroker --broker-id 2 --advertised-listeners INTERNAL://kbroker-2:19092,HOST://127.0.0.1:9093
    ports: ["127.0.0.1:9093:9092"]
    volumes: ["kbroker-2:/data"]
  kbroker-3:
    <<: *kbroker
    command: kbroker --broker-id 3 --advertised-listeners INTERNAL://kbroker-3:19092,HOST://127.0.0.1:9094
    ports: ["127.0.0.1:9094:9092"]
    volumes: ["kbroker-3:/data"]
  console:
    <<: *web
    command: duolog console --host 0.0.0.0 --insecure
    ports: ["127.0.0.1:8080:8080"]
    healthcheck:
      <<: *healthcheck
      test: [CMD, duolog-ready, "8080"]
  registry:
    <<: *web
    command: duolog registry --host 0.0.0.0 --insecure --allow-host registry
    ports: ["127.0.0.1:8081:8081"]
    healthcheck:
      <<: *healthcheck
      test: [CMD, duolog-ready, "8081"]

volumes:
  zkserver-1:
  zkserver-2:
  zkserver-3:
  kbroker-1:
  kbroker-2:
  kbroker-3:
