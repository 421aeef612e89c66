#!/usr/bin/env bash
# In the guest: the one node of the cluster of kubernetes.sh, with containerd, the kubelet and CoreDNS. It ends with the tunnel.
source tests/hosts/checks.sh
gateway=10.88.0.1

configure_network() {
    ip link add cni0 type bridge
    ip address add $gateway/24 dev cni0
    ip link set cni0 up
    install -D /dev/stdin /etc/cni/net.d/bridge.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isGateway": true, "ipam": {"type": "host-local", "subnet": "${gateway%.*}.0/24"}}]}
END
    printf '.:53 {\n bind %s\n kubernetes cluster.local {\n  kubeconfig /job/kubeconfig test\n }\n}\n' $gateway >Corefile
}

start_containerd() {
    local image
    cat >/etc/containerd/config.toml <<'END'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:latest"
cni = { bin_dir = "/usr/lib/cni" }
END
    systemctl start containerd
    for image in pause ringfence ringfence-etcd; do
        ctr --namespace k8s.io images import $image.tar || return
    done
    for image in ringfence:1 ringfence:2 ringfence-etcd:1; do
        ctr --namespace k8s.io images tag "localhost/${image%:*}:latest" "localhost/$image" || return
    done
}

configure_kubelet() {
    install -D packaging/seccomp.json /var/lib/kubelet/seccomp/ringfence.json
    mkdir -p /srv/volumes/{1..7}
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: 127.0.0.1
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
clusterDNS: [$gateway]
clusterDomain: cluster.local
resolvConf: ""
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
runtimeRequestTimeout: 10m
END
}

configure_network
configure_kubelet
check "containerd has the images" start_containerd
systemd-run --quiet -p Restart=always /job/bin/coredns -conf /job/Corefile
systemd-run --quiet -p Restart=always /job/bin/kubelet --config /job/kubelet.yaml --kubeconfig /job/kubeconfig \
    --node-ip $gateway --housekeeping-interval 5m
python3 tests/hosts/tunnel.py guest /dev/virtio-ports/tunnel 6443
