# Sourced in the guests that run Docker. Nothing can be built without a network, so the images are loaded.
# shellcheck shell=bash

load_images() {
    local name
    systemctl start docker
    docker load <ringfence.tar && docker load <ringfence-etcd.tar || return
    for name in ringfence ringfence-broker{1,2,3}; do
        docker tag localhost/ringfence "$name"
    done
    docker tag localhost/ringfence-etcd ringfence-etcd
}

compose() {
    docker-compose --project-directory packaging "$@"
}
