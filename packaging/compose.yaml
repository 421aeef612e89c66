# Three brokers and etcd, for trying Ringfence out: run `docker compose up` in this directory.
# Kafka clients on the host connect to 127.0.0.1:19092.
name: ringfence

x-broker: &broker
  build: ..
  depends_on: [etcd]
  restart: on-failure
  stop_grace_period: 60s
  security_opt: ["seccomp=./seccomp.json", "no-new-privileges:true"]
  ulimits: { memlock: -1, nofile: 65536, nice: 30 }

x-settings: &settings
  RINGFENCE_METADATA_STORE: etcd://etcd:2379
  RINGFENCE_SHARD_CORES: "1"
  RINGFENCE_LOG_MEMORY_BYTES: 256MiB

services:
  etcd:
    build: { context: .., target: etcd }
    # A new volume belongs to root.
    user: root
    command: --data-dir /data --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://etcd:2379
    volumes: ["etcd:/data"]
  broker1:
    <<: *broker
    environment:
      <<: *settings
      RINGFENCE_NODE_ID: "1"
      RINGFENCE_ADVERTISED_LISTENERS: KAFKA://127.0.0.1:19092,NATIVE://broker1:9192,CONTROLLER://broker1:9193
    ports: ["127.0.0.1:19092:9092", "127.0.0.1:19644:9644"]
    volumes: ["broker1:/var/lib/ringfence"]
  broker2:
    <<: *broker
    environment:
      <<: *settings
      RINGFENCE_NODE_ID: "2"
      RINGFENCE_ADVERTISED_LISTENERS: KAFKA://127.0.0.1:29092,NATIVE://broker2:9192,CONTROLLER://broker2:9193
    ports: ["127.0.0.1:29092:9092", "127.0.0.1:29644:9644"]
    volumes: ["broker2:/var/lib/ringfence"]
  broker3:
    <<: *broker
    environment:
      <<: *settings
      RINGFENCE_NODE_ID: "3"
      RINGFENCE_ADVERTISED_LISTENERS: KAFKA://127.0.0.1:39092,NATIVE://broker3:9192,CONTROLLER://broker3:9193
    ports: ["127.0.0.1:39092:9092", "127.0.0.1:39644:9644"]
    volumes: ["broker3:/var/lib/ringfence"]

volumes: { etcd: {}, broker1: {}, broker2: {}, broker3: {} }
