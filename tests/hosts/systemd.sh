#!/usr/bin/env bash
# In the guest: the package and its units, from 0.7.0 through an upgrade, a reboot, a hard reset and a mirror to a purge; then the tarball.
source tests/hosts/checks.sh
config=/etc/ringfence/ringfence.toml
dirs=/var/lib/ringfence,/mnt/nvme0

# settings DIRS
settings() {
    printf 'log.dirs = "%s"\nlog.journal.bytes = "64MiB"\n' "$1"
}

property() {
    systemctl show -P "$1" ringfence
}

# restart_on DIRS
restart_on() {
    settings "$1" >$config && systemctl restart ringfence
}

# The second drive has `nofail`, and takes a while to mount at each later boot.
add_late_drive() {
    local drives=(/dev/disk/by-id/nvme-*_data)
    mkfs.xfs -q "${drives[0]}"
    printf '[Service]\nType=oneshot\nExecStart=sleep 30\n' >/etc/systemd/system/late.service
    echo "${drives[0]} /mnt/nvme0 xfs nofail,x-systemd.requires=late.service" >>/etc/fstab
    mount -m "${drives[0]}" /mnt/nvme0
}

install_last_release() (
    # Stands in for the operator.
    # shellcheck disable=SC2317
    sudoedit() { settings "$dirs" >"$1" && chown ringfence /mnt/nvme0; }
    export dirs
    export -f sudoedit settings
    cd last-release && manual deployment.md 'apt-get install ./target/dist'
)

upgrade() {
    local pid
    pid=$(property MainPID)
    check "the new package installs" apt-get install ./target/dist/ringfence_*.deb
    check "that restarts nothing" test "$(property MainPID)" = "$pid"
    check "the manual's upgrade" manual operations.md $'wait\nsystemctl restart'
    check "the new binary runs" cmp "/proc/$(property MainPID)/exe" /usr/bin/ringfence
    check "the records of 0.7.0 are there" has 100
}

judge_service() {
    check "Linux 6.1 gets no warning" fails prints 'newer kernel' journalctl "_PID=$(property MainPID)"
    check "the control thread has its priority" prints -10 ps -L -o ni= -p "$(property MainPID)"
    check "doctor judges the service's limits" prints 'ok    open files: RLIMIT_NOFILE' manual reference/hosts.md 'MainPID'
    mkdir /mnt/of-root
    check "doctor judges the service's user" prints "FAIL  broker's user" ringfence doctor --config $config --data-dir /mnt/of-root
    install -d -o ringfence /home/data
    check "doctor judges the service's mounts" prints 'is read-only for process' \
        ringfence doctor --data-dir /home/data --pid "$(property MainPID)"
    check "a reload" systemctl reload ringfence
}

try_other_directories() {
    local dir
    for dir in /tmp/ringfence /var/tmp/ringfence; do
        check "a start on $dir" restart_on $dir
        check "it takes records" put 1 10
        check "a restart" systemctl restart ringfence
        check "$dir has kept them" has 10
    done
    check "it remembers its mounts outside the data" prints .json ls /var/lib/ringfence-host/ringfence-mounts
    check "a start below /home is refused" fails restart_on /home/data
    check "the refusal names the remedy" eventually prints ReadWritePaths journalctl -u ringfence
    systemctl stop ringfence
    systemctl reset-failed
    check "a start on the first directories" restart_on $dirs
}

after_boot() {
    check "the broker starts at boot" eventually systemctl is-active ringfence
    check "it has waited for its drive" test "$(property NRestarts) $(curl -so /dev/null -w '%{http_code}' 127.0.0.1:9644/readyz)" = '0 200'
    check "and for the clock" prints time-sync.target property After
    check "all $1 records are there" has "$1"
}

# A second single node, for the mirror to copy from.
start_source() {
    systemd-run --unit source ringfence serve --data-dir /srv/source --cores 1 --journal-bytes 64MiB \
        --kafka "$source_kafka" --native 127.0.0.1:19192 --control 127.0.0.1:19193 --admin 127.0.0.1:19644 &&
        eventually curl --fail --silent 127.0.0.1:19644/readyz &&
        ringfence topics create "$topic" --partitions 2 --bootstrap 127.0.0.1:19192
}

put_at_source() {
    kafka=$source_kafka put "$@"
}

# The manual has these two steps in a sentence.
enable_mirror() {
    local command='systemctl enable --now ringfence-mirror'
    grep -F "\`$command\`" docs/reference/mirroring.md &&
        sed -i "s/^#\(RINGFENCE_MIRROR_SOURCE=\).*/\1$source_kafka/" /etc/ringfence/mirror.env && $command
}

# A subshell, so that a failure here does not end the stage.
try_mirror() (
    topic=copied source_kafka=127.0.0.1:19092
    trap '(($? == 0)) || journalctl --no-pager --lines 30 -u ringfence-mirror -u source | cut -c 1-300
        systemctl disable --quiet --now ringfence-mirror
        systemctl stop source' EXIT
    check "the package has not started the mirror" fails systemctl is-active ringfence-mirror
    check "a second broker" start_source
    check "it takes records" put_at_source 1 100
    check "the manual's start of the mirror" enable_mirror
    check "it creates the copy" eventually ringfence topics describe $topic
    check "it copies the records" eventually has 100
    check "the mirror restarts" systemctl restart ringfence-mirror
    check "the source takes more" put_at_source 101 200
    check "the copy has each record once" eventually has 200
    check "the mirror serves its metrics" eventually prints ringfence_mirror_copied_bytes_total curl --silent 127.0.0.1:9645/metrics
    check "it has not exited by itself" test "$(systemctl show -P NRestarts ringfence-mirror)" = 0
)

purge_and_install_tarball() {
    check "a purge" apt-get purge -y ringfence
    check "it has stopped the broker" fails pgrep -x ringfence
    check "it has kept the data" test -d /var/lib/ringfence/logs -a ! -e $config
    userdel ringfence
    rm -r /var/lib/ringfence /var/lib/ringfence-host
    cd target/dist
    printf '[Service]\nEnvironment=RINGFENCE_LOG_JOURNAL_BYTES=64MiB\n' |
        install -D /dev/stdin /etc/systemd/system/ringfence.service.d/small.conf
    check "the tarball installs as a service" manual deployment.md 'tar -xf'
    check "it takes records" put 1 10
    check "and serves them" has 10
}

case $BOOT in
1)
    add_late_drive
    check "0.7.0 installs and starts" install_last_release
    check "a topic on both drives" ringfence topics create orders --partitions 4
    check "0.7.0 takes records" put 1 100
    upgrade
    judge_service
    try_other_directories
    check "records before a reboot" put 101 200
    systemctl reboot
    sleep infinity
    ;;
2)
    after_boot 200
    check "records before a hard reset" put 201 300
    echo b >/proc/sysrq-trigger
    ;;
3)
    after_boot 300
    mirror_status=0
    try_mirror || mirror_status=$?
    purge_and_install_tarball
    check "the mirror's checks above have passed" test $mirror_status = 0
    ;;
esac
