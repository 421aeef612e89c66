#!/usr/bin/env bash
# In the guest: the image and the Compose file on Debian 12's Docker. Nothing can be built without a network, so the images are loaded.
source tests/hosts/checks.sh

is_healthy() {
    [[ $(docker inspect --format '{{.State.Health.Status}}' "$1") == healthy ]]
}

load_images() {
    local name
    systemctl start docker
    docker load <ringfence.tar && docker load <ringfence-etcd.tar || return
    for name in ringfence ringfence-broker{1,2,3}; do
        docker tag localhost/ringfence "$name"
    done
    docker tag localhost/ringfence-etcd ringfence-etcd
}

# The manual's command stays in the foreground.
run_container() {
    block deployment.md 'docker run' | sed '/^docker build/d' | bash >container.log 2>&1 &
    eventually prints ringfence docker ps && container=$(docker ps --quiet)
}

try_container() {
    check "the manual's docker run" run_container
    check "its health check passes" eventually is_healthy "$container"
    check "the broker has io_uring" prints io_uring ls -l "/proc/$(pgrep -xo ringfence)/fd"
    check "the control thread has its priority" fails grep 'cannot raise' container.log
    check "it takes records" put 1 100
    check "it is killed" docker kill "$container"
    check "a new container on the same volume" run_container
    check "it is healthy" eventually is_healthy "$container"
    check "it has the records" has 100
    check "it stops" docker stop --time 60 "$container"
    check "cleanly" test "$(docker inspect --format '{{.State.ExitCode}}' "$container")" = 0
    jq 'del(.syscalls[] | select(.errnoRet))' packaging/seccomp.json >without-clone3.json
    check "a profile that refuses a call is named as the cause" prints 'seccomp profile: clone3' \
        docker run --rm --security-opt seccomp=without-clone3.json ringfence serve
}

# The guest plays another service, which knows the container as `kafka`.
start_dev() {
    mkdir dev && block application-testing.md 'image: ringfence' >dev/compose.yaml &&
        docker-compose --project-directory dev up --detach --wait &&
        docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}} kafka' dev-kafka-1 >>/etc/hosts
}

try_dev() {
    local kafka=kafka:9092
    check "the manual's dev in a container becomes healthy" start_dev
    check "it takes records" put 1 100
    check "and serves them" has 100
    check "its faults are in reach" curl --fail --silent http://kafka:9644/api/v1/faults
    check "it stops" docker-compose --project-directory dev down
}

compose() {
    docker-compose --project-directory packaging "$@"
}

shards_may_use_all_cpus() {
    local shards
    shards=$(ps -eL -o tid=,comm= | awk '$2 == "shard-0" { print "/proc/" $1 "/status" }')
    # shellcheck disable=SC2086
    [[ $(cat $shards | grep -c $'^Cpus_allowed_list:\t0-1$') == 3 ]]
}

try_compose() {
    kafka=127.0.0.1:19092,127.0.0.1:29092
    check "Compose starts" compose up --detach --no-build --wait
    check "the cluster forms" eventually compose exec -T broker1 ringfence cluster wait
    check "its shards may use every CPU" shards_may_use_all_cpus
    check "a replicated topic" compose exec -T broker1 ringfence topics create orders --partitions 3 --replication-factor 3
    check "it takes records" put 1 100
    check "a broker is killed" compose kill broker3
    check "the others take records" put 101 200
    check "the broker starts again" compose start broker3
    check "it rejoins" eventually compose exec -T broker3 ringfence cluster wait
    check "another is killed" compose kill broker1
    kafka=127.0.0.1:29092,127.0.0.1:39092
    check "every record is there" eventually has 200
}

check "the images load" load_images
try_container
try_dev
try_compose
