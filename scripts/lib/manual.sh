# Sourced by scripts/tutorial: runs the `sh` blocks of the manual as they stand, and checks what they claim to do.
# The operations page runs on the brokers of scripts/cluster, which stands in for systemd.
# shellcheck shell=bash disable=SC2154

# sh_blocks PAGE [HEADING NUMBER]: prints all `sh` blocks of a page, or the one with that number under a heading.
sh_blocks() {
    awk -v heading="## ${2:-}" -v wanted="${3:-}" '
        /^```/ { inside = $0 == "```sh"; number += inside; next }
        /^## / { current = $0; number = 0 }
        inside && (wanted == "" || (current == heading && number == wanted))' "$root/$1"
}

# run_commands NAME COMMANDS: runs them without pauses in a new shell, like a paste. Any failure fails the check.
run_commands() {
    local status=0
    # shellcheck disable=SC2016
    local prologue='trap '\''jobs -p | xargs -r kill 2>/dev/null || true; wait'\'' EXIT'
    [[ -n $2 ]] || {
        check "$1" "the page has no such commands"
        return 1
    }
    env root="$root" work="$work" TMPDIR="$work" timeout 120 bash -euo pipefail -c "$prologue
        $(declare -f scripts/cluster systemctl)
        ${helpers:-}
        $2" </dev/null >shown 2>&1 || status=$?
    ((status == 0)) || {
        check "$1" "status $status: $(tail -n 20 shown)"
        return 1
    }
    check "$1"
}

# expect NAME WANTED FOUND
expect() {
    if [[ $3 == "$2" ]]; then check "$1"; else check "$1" "wanted '$2', found '$3'"; fi
}

# systemctl VERB...: acts on the broker $BROKER of scripts/cluster, as systemd would on that broker's host.
systemctl() {
    case $* in
    'start ringfence' | 'enable --now ringfence') scripts/cluster resume "$BROKER" ;;
    'stop ringfence' | 'disable --now ringfence') scripts/cluster stop "$BROKER" ;;
    'restart ringfence') scripts/cluster stop "$BROKER" && scripts/cluster resume "$BROKER" ;;
    *) echo "no stand-in for: systemctl $*" >&2 && return 1 ;;
    esac
}

# operate HEADING NUMBER: runs one block of the operations page.
operate() {
    echo "$1 $2" >>operated
    run_commands "$1, block $2" "$(sh_blocks docs/operations.md "$1" "$2")"
}

# on_broker ID: the following blocks run on that broker's host.
on_broker() {
    export BROKER=$1 DATA_DIR=$work/cluster-data/$1/data
}

# cluster_state FILTER
cluster_state() {
    ringfence cluster --json | jq -c "$1"
}

replica_holders() {
    cluster_state '[.partitions[].replicas[]] | unique'
}

# intact NAME: the cluster becomes healthy and has every record.
intact() {
    run_commands "$1: the cluster is healthy" "ringfence cluster wait"
    expect "$1: no record is lost" "$(seq 3000 | cksum)" \
        "$(timeout 30 ringfence consume orders --from beginning --max 3000 | sort -n | cksum)"
}

add_a_broker() {
    operate "Before you start" 1
    on_broker 4
    operate "Add a broker" 1
    operate "Add a broker" 2
    soon "the new broker has replicas" '^\[1,2,3,4\]$' replica_holders
    operate "Move partitions yourself" 1
    soon "the plan empties broker 3" '^\[1,2,4\]$' replica_holders
    operate "Move partitions yourself" 2
    soon "the rollback fills it" '^\[1,2,3,4\]$' replica_holders
    soon "the first replicas lead" '^true$' cluster_state 'all(.partitions[]; .leader == .replicas[0])'
}

remove_a_broker() {
    on_broker 3
    operate "Remove a broker" 1
    soon "no topic has a replica on it" '^\[1,2,4\]$' replica_holders
    intact "Remove a broker"
}

retune() {
    on_broker 2
    operate "Drain a broker for maintenance" 1
    expect "it led nothing" 1 "$(grep -c 'drained, and leads 0' shown)"
    operate "Change a setting" 1
    expect "the source is shown" 1 "$(grep -cE '^log.level +broker +live +debug' shown)"
    operate "Find and limit a noisy client" 1
    expect "the quota is listed" 1 "$(grep -cE 'noisy-app +5242880' shown)"
}

replace_a_disk() {
    on_broker 2
    operate "Replace a disk" 1
    rm -r "$DATA_DIR"
    mkdir -p "$DATA_DIR/lost+found"
    operate "Replace a disk" 2
    soon "the new disk has every record" '^3000$' \
        cluster_state '[.partitions[] | select(.topic == "orders").ends[] | select(.node == 2).durable_end] | add'
}

restore_a_broker() {
    on_broker 1
    operate "Back up and restore a broker" 1
    run_commands "the broker rejoins" "ringfence cluster wait"
    operate "Back up and restore a broker" 1
    expect "a second backup lies beside the first" 2 "$(find broker-backup* -mindepth 1 -maxdepth 1 -name node.meta | wc -l)"
    run_commands "the backup replaces the data directory" "ringfence cluster wait
        systemctl stop ringfence
        rm -r $(printf %q "$DATA_DIR")
        mv broker-backup $(printf %q "$DATA_DIR")
        systemctl start ringfence"
    intact "Restore a broker"
}

# restore_etcd PORT: the first port of the cluster.
restore_etcd() {
    local peers=http://127.0.0.1:$(($1 + 1))
    export MEMBER_URL=http://127.0.0.1:$1 MEMBER_DIR=$work/cluster-data/etcd/data MEMBER_NAME=play
    export INITIAL_CLUSTER=play=$peers PEER_URL=$peers
    operate "Back up and restore etcd" 1
    ringfence topics create later >/dev/null
    scripts/cluster kill etcd >/dev/null
    rm -r "$MEMBER_DIR"
    operate "Back up and restore etcd" 2
    scripts/cluster resume etcd >/dev/null
    soon "the restore is detected" '^true$' \
        cluster_state '[.partitions[] | select(.topic == "orders")] | length == 4 and all(.leader != null and .leader_epoch >= 1000000)'
    soon "a topic that was created after the backup returns" '^true$' cluster_state 'any(.partitions[]; .topic == "later")'
    intact "Restore etcd"
}

# Two secured brokers restart with the page's certificates instead of their own, and replicate a record.
make_certificates() {
    local id
    operate "Make certificates" 1
    begin 2 --port "$(cluster_port)" --secure
    for id in 1 2; do
        CLUSTER=local ID=$id NAMES=DNS:localhost,IP:127.0.0.1 operate "Make certificates" 2
        scripts/cluster stop "$id" >/dev/null
    done
    cp ca.pem broker-[12].{pem,key} cluster-data/security/
    run_commands "the certificates secure a cluster" "scripts/cluster resume 1 & scripts/cluster resume 2; wait \$!
        ringfence topics create secured --replication-factor 2 --config min.insync.replicas=2
        echo hello | ringfence produce secured"
    scripts/cluster down >/dev/null
    unset RINGFENCE_COMMAND_CONFIG
}

follow_operations() {
    local port
    # Broker 4 is configured, but unknown to the cluster and without data.
    port=$(cluster_port)
    begin 4 --port "$port"
    scripts/cluster stop 4 >/dev/null
    soon "broker 4 is not a member" forgotten ringfence cluster forget 4
    rm -r cluster-data/4/data
    ringfence topics create orders --partitions 4 >/dev/null
    seq 3000 | ringfence produce orders >/dev/null 2>&1
    # A group, so that the moves include __consumer_offsets.
    ringfence consume orders --group billing --from beginning --max 1 >/dev/null
    add_a_broker
    remove_a_broker
    retune
    replace_a_disk
    operate Upgrade 1
    restore_a_broker
    operate "Size a host" 1
    restore_etcd "$port"
    scripts/cluster down >/dev/null
    make_certificates
    expect "every block of the operations page ran" "$(grep -c '^```sh$' "$root/docs/operations.md")" "$(sort -u operated | wc -l)"
}

# The README's broker takes its ports and a small journal from the environment.
follow_readme() {
    local port host=127.0.0.1
    port=$(cluster_port)
    RINGFENCE_BOOTSTRAP=$host:$port RINGFENCE_LOG_JOURNAL_BYTES=64MiB RINGFENCE_SHARD_CORES=1 \
        RINGFENCE_LISTENERS=NATIVE://$host:$port,KAFKA://$host:$((port + 1)),ADMIN://$host:$((port + 2)),CONTROLLER://$host:$((port + 3)) \
        run_commands "the README's commands" "$(sh_blocks README.md "Use it" 1)"
    expect "they write every record" 1 "$(grep -c '^1000000 of 1000000 records' shown)"
    # Empty, so that no command can reach the quick start's cluster instead of the README's.
    RINGFENCE_BOOTSTRAP='' run_commands "the README's fault scenario" "$(sh_blocks README.md "Inject a fault" 1)"
    expect "it fires" 1 "$(grep -cE '^kill-leader +1 ' shown)"
    expect "the new leader takes the record" 1 "$(grep -c '^1 of 1 record' shown)"
}

follow_application_testing() {
    need kcat kcat
    need curl curl
    # A process substitution is not a job, so run_commands would not stop the broker after a failure.
    # shellcheck disable=SC2016
    local helpers='trap '\''kill "${dev:-}" 2>/dev/null'\'' ERR'
    no_proxy=127.0.0.1 run_commands "the commands for testing an application" "$(sh_blocks docs/application-testing.md)"
    expect "their scenario fires" 1 "$(grep -cE '^lose-response +1 ' shown)"
    expect "the retry is a duplicate" 2 "$(grep -cx order-1 shown)"
    expect "the data is removed" "" "$(find "$work" -maxdepth 1 -name 'ringfence-dev-*')"
}
