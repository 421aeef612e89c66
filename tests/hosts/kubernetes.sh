#!/usr/bin/env bash
# usage: kubernetes.sh WORK. Runs a control plane for the guest of node.sh, and the manual's commands against it.
# It needs network and process namespaces of its own: the ports are fixed, and the servers end with it.
source tests/hosts/checks.sh
work=$1
patience=1200
export KUBECONFIG=$work/kubeconfig HOME=$work REGISTRY=localhost work

serve() {
    "$@" &>"$work/$1.log" &
}

start_control_plane() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >"$work/tokens"
    openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=api -addext subjectAltName=IP:127.0.0.1 -keyout "$work/api.key" -out "$work/api.pem"
    kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority "$work/api.pem" --embed-certs
    kubectl config set-credentials test --token "$token"
    kubectl config set-context test --cluster test --user test
    kubectl config use-context test
    serve etcd --data-dir "$work/etcd" --unsafe-no-fsync
    # The node's name is localhost, where the tunnel leads to its kubelet.
    serve kube-apiserver --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none \
        --etcd-servers http://127.0.0.1:2379 --tls-cert-file "$work/api.pem" --tls-private-key-file "$work/api.key" \
        --token-auth-file "$work/tokens" --service-account-issuer https://127.0.0.1:6443 \
        --service-account-key-file "$work/api.pem" --service-account-signing-key-file "$work/api.key" \
        --kubelet-preferred-address-types Hostname --disable-admission-plugins TaintNodesByCondition
    serve python3 tests/hosts/tunnel.py host "$work/tunnel" 10250
    eventually kubectl get --raw /readyz
    serve kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
    serve kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
        --controllers statefulset,deployment,replicaset,disruption,serviceaccount,endpointslice,persistentvolume-binder,pvc-protection,pv-protection
}

# One for each broker and etcd member, and one for a replaced claim.
create_volumes() {
    local number
    for number in {1..7}; do
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: volume$number }
spec:
  capacity: { storage: 100Gi }
  accessModes: [ReadWriteOnce]
  local: { path: /srv/volumes/$number }
  nodeAffinity:
    required: { nodeSelectorTerms: [matchExpressions: [{ key: kubernetes.io/hostname, operator: Exists }]] }
END
    done | kubectl create -f -
}

# The chart's defaults need three large nodes that are not emulated.
write_values() {
    cat >"$work/values.yaml" <<'END'
onePerNode: false
resources: { limits: { cpu: 1, memory: 1Gi }, requests: { cpu: 100m } }
config: { log.journal.bytes: 64MiB, broker.session.timeout.ms: 30000, slow.broker.eviction.enable: false }
END
    kubectl create configmap ringfence-etcd --from-literal ETCD_HEARTBEAT_INTERVAL=1000 --from-literal ETCD_ELECTION_TIMEOUT=10000
}

# For the manual's commands. The node has its images already, and the upgrade also changes to io_uring.
# shellcheck disable=SC2317
{
    docker() { :; }
    helm() {
        case $1 in
        install) command helm "$@" --values "$work/values.yaml" --timeout 30m ;;
        *) command helm "$@" --set seccompProfile=ringfence.json ;;
        esac
    }
}
export -f docker helm

in_pod() {
    kubectl exec -i ringfence-0 -- "$@"
}

produce() {
    seq "$1" "$2" | in_pod ringfence produce orders
}

has_records() {
    in_pod ringfence consume orders --from beginning </dev/null | sort -n | diff - <(seq "$1")
}

is_whole() {
    eventually kubectl wait --for=condition=Ready pod/ringfence-{0,1,2} --timeout 10s && in_pod ringfence cluster wait --timeout 10m
}

replace_claim() {
    local volume
    volume=$(kubectl get pvc data-0-ringfence-2 -o 'jsonpath={.spec.volumeName}') &&
        kubectl delete pvc data-0-ringfence-2 --wait=false && kubectl delete pod ringfence-2 && is_whole &&
        [[ $(kubectl get pvc data-0-ringfence-2 -o 'jsonpath={.spec.volumeName}') != "$volume" ]]
}

# Only broker 2 serves these records then.
read_from_new_volume() {
    in_pod ringfence cluster drain 0 </dev/null && in_pod ringfence cluster drain 1 </dev/null && has_records "$1"
}

# Another cluster, for the mirror to copy from.
start_source() {
    kubectl create -f - <<'END' || return
apiVersion: v1
kind: Pod
metadata: { name: source }
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext: { runAsNonRoot: true, runAsUser: 999, seccompProfile: { type: RuntimeDefault } }
  containers:
    - name: dev
      image: localhost/ringfence:2
      args: [dev, --io-driver=portable, --bind=0.0.0.0, --port=9092, --admin-port=9644, "--advertise=$(POD_IP)", --topic=copied]
      env: [{ name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }]
      readinessProbe: { httpGet: { path: /readyz, port: 9644 }, periodSeconds: 2, timeoutSeconds: 5 }
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
END
    kubectl wait --for=condition=Ready pod/source --timeout 10m
}

# The other pods have requested 900m of the node's one CPU.
enable_mirror() {
    helm upgrade ringfence packaging/helm --reset-then-reuse-values --set mirror.enabled=true \
        --set "mirror.source=$(kubectl get pod source -o 'jsonpath={.status.podIP}'):9092" \
        --set mirror.resources.requests.cpu=10m,mirror.resources.requests.memory=64Mi
}

mirror_is_ready() {
    local pods=(--selector app.kubernetes.io/component=mirror)
    patience=600 eventually kubectl wait --for=condition=Ready pod "${pods[@]}" --timeout 10s && return
    kubectl logs "${pods[@]}" --tail 20
    return 1
}

describe() {
    kubectl get pods,pvc || true
    kubectl get events --sort-by lastTimestamp | tail -n 20 | cut -c 1-250 || true
}

ip link set lo up
check "a control plane" start_control_plane
trap '(($? == 0)) || describe' EXIT
cp "$KUBECONFIG" "$work/job"
touch "$work/serving"
check "restricted Pod Security" kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
check "volumes" create_volumes
check "values for one small node" write_values
check "the kubelet is ready" eventually kubectl wait --for=condition=Ready node/localhost --timeout 10s
check "the manual's installation" manual kubernetes.md 'helm install'
check "a replicated topic" in_pod ringfence topics create orders --partitions 3 --replication-factor 3
check "it takes records" produce 1 100
check "a pod is deleted" kubectl delete pod ringfence-1
check "the others take records" produce 101 200
check "the new pod rejoins" is_whole
check "the manual's rolling upgrade" manual kubernetes.md 'rollout status'
check "the brokers now have io_uring" prints io_uring in_pod sh -c 'ls -l /proc/[0-9]*/fd'
check "they take records" produce 201 300
check "a claim is replaced" replace_claim
check "the new volume has every record" read_from_new_volume 300
check "a second cluster in a pod" start_source
check "the chart's mirror is enabled" enable_mirror
check "its pod is ready" mirror_is_ready
