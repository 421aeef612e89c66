# Sourced by scripts/hosts: Debian 12 guests under QEMU's software emulation. They have no network device.
# shellcheck shell=bash disable=SC2154 # scripts/hosts sets home and work.

guest_packages=linux-image-amd64,zstd,systemd-sysv,udev,dbus,adduser,sudo,procps,iproute2,iptables,curl,jq,kcat,xfsprogs
guest_packages+=,e2fsprogs,dmsetup,python3-confluent-kafka,etcd-server,etcd-client,docker.io,apparmor,containernetworking-plugins
guest_qemu=(-nodefaults -display none -nic none -device virtio-rng-pci)

# install_guest DIRECTORY: a kernel, an initial RAM disk and a root disk that runs the job on the second disk at each boot.
install_guest() {
    local root=$1/root
    mmdebstrap --variant=apt --include="$guest_packages" --dpkgopt=force-unsafe-io bookworm "$root" || return
    # A stage starts the services that it needs.
    rm -rf "$root"/etc/systemd/system/{multi-user,sockets,timers,getty}.target.wants "$root/etc/resolv.conf"
    touch "$root/etc/resolv.conf"
    echo localhost >"$root/etc/hostname"
    echo '127.0.0.1 localhost' >"$root/etc/hosts"
    cat >"$root/etc/systemd/system/job.service" <<'END'
[Service]
Environment=HOME=/root PYTHONDONTWRITEBYTECODE=1
ExecStart=/bin/sh -c 'mount -m /dev/vdb /job && cd /job && exec bash tests/hosts/boot.sh >/dev/ttyS1 2>&1'
END
    cp "$root"/boot/vmlinuz-* "$1/kernel" && cp "$root"/boot/initrd.img-* "$1/initrd" &&
        mkfs.ext4 -q -d "$root" "$1/root.img" 16G >/dev/null && rm -rf --one-file-system "$root"
}

need_guest() {
    need mmdebstrap mmdebstrap && need qemu-system-x86_64 qemu-system-x86 && need qemu-img qemu-utils &&
        cached "$home/guest" "$guest_packages" install_guest
}

# new_job: $job is a part of a checkout, in which the manual's commands will run.
new_job() {
    job=$work/job
    rm -rf "$job"
    mkdir -p "$job"/{tests,target/dist,bin}
    cp -r docs packaging "$job"
    cp -r tests/hosts "$job/tests"
}

# nvme_drive NAME BLOCK_BYTES: QEMU's arguments for an empty drive, which the guest sees as /dev/disk/by-id/nvme-*_NAME.
nvme_drive() {
    rm -f "$work/$1"
    truncate -s 2G "$work/$1"
    echo "-drive file=$work/$1,format=raw,if=none,id=$1,cache=unsafe,discard=unmap,detect-zeroes=unmap" \
        "-device nvme,drive=$1,serial=$1,logical_block_size=$2,physical_block_size=$2"
}

# guest_status OUTPUT: whether the job got to its end and passed.
guest_status() {
    grep -q '^the job exited with 0' "$1" && return
    grep -q '^the job exited' "$1" || echo "the guest ended early; its console is in $home/console.log" >&2
    return 1
}

# run_guest SCRIPT [ARGUMENT]...: runs a script of this directory on a fresh copy of the guest. The arguments go to QEMU.
run_guest() {
    echo "$1" >"$job/script"
    rm -f "$work/job.img"
    mkfs.ext4 -q -d "$job" "$work/job.img" 4G >/dev/null
    qemu-img create -q -f qcow2 -F raw -b "$home/guest/root.img" "$work/root.qcow2"
    # With several threads, QEMU 7.2 can hang as the guest's kernel patches its code. On one thread, one CPU is far faster than two.
    timeout --foreground "${HOSTS_SECONDS:-3600}" qemu-system-x86_64 "${guest_qemu[@]}" \
        -accel tcg,thread=single,tb-size=1024 -cpu Westmere -smp "${guest_cpus:-1}" -m 6G \
        -serial "file:$home/console.log" -serial stdio -kernel "$home/guest/kernel" -initrd "$home/guest/initrd" \
        -append 'root=/dev/vda rw console=ttyS0 quiet mitigations=off no_timer_check cryptomgr.notests fsck.mode=skip systemd.mask=serial-getty@ttyS0.service systemd.wants=job.service' \
        -drive "file=$work/root.qcow2,if=none,id=root,cache=unsafe" -device virtio-blk-pci,drive=root \
        -drive "file=$work/job.img,format=raw,if=none,id=job,cache=unsafe" -device virtio-blk-pci,drive=job \
        "${@:2}" </dev/null | tee "$work/output"
    guest_status "$work/output"
}

# run_cluster_guest SCRIPT [ARGUMENT]...: the same with a clock that counts 2 ns per instruction while the guest is busy. By the
# host's clock, an emulated cluster misses its timeouts. Under QEMU 7.2, such a guest makes progress only with one CPU.
run_cluster_guest() {
    guest_cpus=1 run_guest "$1" -icount shift=1 "${@:2}"
}

# install_arm_guest DIRECTORY: nothing of another architecture runs here, so the packages are only unpacked.
install_arm_guest() {
    local root=$1/root
    mmdebstrap --variant=extract --architectures=arm64 --include=linux-image-arm64,busybox-static,libc6,libgcc-s1 \
        bookworm "$root" || return
    mkdir -p "$1"/ram/{bin,lib,proc,sys,dev,data}
    cp "$root"/boot/vmlinuz-* "$1/kernel" && cp "$root/bin/busybox" "$1/ram/bin" &&
        cp -L "$root"/lib/{ld-linux-aarch64.so.1,aarch64-linux-gnu/lib{c.so.6,m.so.6,gcc_s.so.1}} "$1/ram/lib" &&
        find "$root/lib/modules" -regex '.*/\(virtio.*\|ext4\|jbd2\|mbcache\|crc16\|crc32c_generic\)\.ko' \
            -exec cp -t "$1/ram/lib" {} + && rm -rf --one-file-system "$root"
}

# run_arm_guest DIRECTORY: runs arm.sh as the only process, with these files on an ext4 disk at /data.
run_arm_guest() {
    need mmdebstrap mmdebstrap && need qemu-system-aarch64 qemu-system-arm && need cpio cpio
    cached "$home/arm-guest" '' install_arm_guest
    cp -r "$home/arm-guest/ram" "$work"
    install tests/hosts/arm.sh "$work/ram/init"
    (cd "$work/ram" && find . | cpio --quiet -o -H newc) >"$work/initrd"
    mkfs.ext4 -q -d "$1" "$work/arm.img" 4G >/dev/null
    timeout --foreground "${HOSTS_SECONDS:-3600}" qemu-system-aarch64 "${guest_qemu[@]}" -machine virt -cpu neoverse-n1 -smp 2 -m 2G \
        -serial stdio -kernel "$home/arm-guest/kernel" -initrd "$work/initrd" -append 'quiet panic=-1 cryptomgr.notests' -no-reboot \
        -drive "file=$work/arm.img,format=raw,if=virtio,cache=unsafe" </dev/null | tee "$work/output"
    guest_status "$work/output"
}
