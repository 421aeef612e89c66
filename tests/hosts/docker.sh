#!/usr/bin/env bash
# In a guest with two CPUs: single containers on Debian 12's Docker.
source tests/hosts/checks.sh
source tests/hosts/images.sh

is_healthy() {
    [[ $(docker inspect --format '{{.State.Health.Status}}' "$1") == healthy ]]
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

shard_may_use_all_cpus() {
    local shard
    shard=$(ps -eL -o tid=,comm= | awk '$2 == "shard-0" { print $1 }')
    grep $'^Cpus_allowed_list:\t0-1$' "/proc/$shard/status"
}

# Compose's brokers share a host, so they must not all pin their shard to its first CPU.
try_compose_broker() {
    check "a broker of the Compose file starts alone" \
        compose run --detach --no-deps --name alone --env RINGFENCE_METADATA_STORE=embedded broker1
    check "it is healthy" eventually is_healthy alone
    check "its shard may use every CPU" shard_may_use_all_cpus
}

check "the images load" load_images
try_container
try_dev
try_compose_broker
