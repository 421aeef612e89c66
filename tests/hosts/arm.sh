#!/bin/busybox sh
# The only process of the ARM guest. /data has the binary, and the data directory of a broker that was killed on x86-64.
# shellcheck shell=dash
/bin/busybox --install -s /bin
export PATH=/bin:/data
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
ip link set lo up
# Each round loads the modules whose dependencies the last one has loaded.
for _ in 1 2 3; do
    for module in /lib/*.ko; do
        insmod "$module" 2>/dev/null
    done
done

finish() {
    echo "the job exited with $1"
    poweroff -f
}

# check WHAT COMMANDS
check() {
    if (eval "$2") >/output 2>&1; then
        echo "ok $1"
    else
        echo "not ok $1"
        tail -n 20 /output /log
        finish 1
    fi
}

# serve DIRECTORY
serve() {
    ringfence serve --data-dir "$1" --journal-bytes 64MiB >/log 2>&1 &
    broker=$!
    check "a broker starts on $1" "until ringfence cluster; do kill -0 $broker || exit 1; sleep 1; done"
}

crash() {
    kill -9 "$broker"
    wait "$broker"
}

check "the disk is mounted" "mount -t ext4 /dev/vda /data"
seq 10000 >/numbers
has_numbers='ringfence consume orders --from beginning | sort -n | cmp - /numbers'
serve /data/from-x86
check "it has the records from x86-64" "$has_numbers"
crash
serve /data/new
check "it has io_uring on aarch64" "uname -m | grep aarch64 && ls -l /proc/$broker/fd | grep io_uring"
check "it takes records" "ringfence topics create orders --partitions 4 && ringfence produce orders </numbers"
crash
serve /data/new
check "it has them after a kill" "$has_numbers"
finish 0
