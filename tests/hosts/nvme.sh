#!/usr/bin/env bash
# In the guest: syncs and faults of emulated NVMe drives. It records power cuts on the log disks, which are replayed outside.
source tests/hosts/checks.sh

drive() {
    echo /dev/disk/by-id/nvme-*_"blocks$1"
}

# record BLOCK_BYTES LOG OPTION...
record() {
    wipefs --quiet --all "$(drive "$1")" && python3 tests/hosts/power_cuts.py record "$(drive "$1")" "/dev/disk/by-id/virtio-$2" "${@:3}"
}

# count_workers BLOCK_BYTES FILE_SYSTEM
count_workers() {
    python3 tests/hosts/devices.py syncs "$(drive "$1")" "$2" >workers
}

modprobe -a dm-log-writes dm-flakey
mountpoint -q /sys/kernel/tracing || mount -t tracefs none /sys/kernel/tracing
udevadm settle
for bytes in 512 4096; do
    for system in ext4 xfs; do
        check "$system, blocks of $bytes: each acknowledgement follows a FUA write or a flush" count_workers $bytes $system
        cat workers
        check "$system, blocks of $bytes: power cuts are recorded" record $bytes "$system-$bytes" --file-system $system
    done
done
check "a build that skips a sync is recorded" record 512 unsynced --program ringfence-unsynced
check "failing writes fence the shard, and a restart recovers it" python3 tests/hosts/devices.py flakey "$(drive 512)"
check "an unplugged drive affects only its partitions" python3 tests/hosts/devices.py unplug "$(drive 512)" "$(drive 4096)"
