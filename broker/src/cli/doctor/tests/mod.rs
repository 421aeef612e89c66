//! The tuning checks on constructed trees. No tree was recorded from NVMe hardware.

mod settings;
mod tree;

use ringfence_engine::io::probe::Finding;

use super::host::{format_ids, parse_ids};
use super::tuning::Chosen;
use tree::{SERVICE, Tree};

fn fixes(findings: &[Finding]) -> Vec<&str> {
    findings
        .iter()
        .map(|finding| finding.fix.as_str())
        .filter(|fix| !fix.is_empty())
        .collect()
}

fn found<'a>(findings: &'a [Finding], check: &str) -> Vec<&'a str> {
    findings
        .iter()
        .filter(|finding| finding.name == check)
        .map(|finding| finding.found.as_str())
        .collect()
}

#[test]
fn a_tuned_two_socket_host_needs_no_fix() {
    let findings = Tree::tuned().examine(&["/data/ringfence"]);
    let lines: Vec<_> = findings
        .iter()
        .map(|finding| format!("{}: {}", finding.name, finding.found))
        .collect();
    assert_eq!(
        lines,
        [
            "mount options: /data: rw,noatime,inode64",
            "I/O scheduler: nvme0n1: none",
            "FUA: nvme0n1: supported, so a journal write needs no cache flush",
            "interrupts: nvme0n1: IRQ 41-42 on CPU 5-6",
            "TCP: tcp_slow_start_after_idle is off",
            "TCP: tcp_wmem allows 16384 KiB per connection",
            "TCP: tcp_rmem allows 32768 KiB per connection",
            "CPU governor: performance on CPU 0-7",
            "NUMA: 2 nodes",
            "NUMA: nvme0n1 is on node 1, with 4 of the 8 usable CPUs",
            "cgroup CPU: no limit is visible",
            "cgroup cpuset: CPU 0-7, memory of node 0-1",
            "cgroup memory: no limit is visible",
            "cgroup I/O: no limit is visible",
        ]
    );
    assert!(fixes(&findings).is_empty());
}

#[test]
fn running_the_commands_fixes_a_badly_tuned_host() {
    let tree = Tree::tuned();
    tree.files(
        "/sys/block/nvme0n1/queue",
        &[
            ("scheduler", "none [bfq]"),
            ("write_cache", "write through"),
            ("rq_affinity", "0"),
        ],
    );
    tree.files(
        "/proc",
        &[
            ("irq/41/smp_affinity_list", "0"),
            ("irq/42/smp_affinity_list", "1"),
            ("sys/kernel/numa_balancing", "1"),
            ("sys/net/ipv4/tcp_slow_start_after_idle", "1"),
            ("sys/net/ipv4/tcp_wmem", "4096\t16384\t4194304"),
        ],
    );
    tree.files(
        "/sys/devices/system/cpu",
        &[
            ("cpu2/cpufreq/scaling_governor", "powersave"),
            ("cpu5/cpufreq/scaling_governor", "powersave"),
        ],
    );
    let findings = tree.examine(&["/data"]);
    assert_eq!(
        fixes(&findings),
        [
            "echo none | sudo tee /sys/block/nvme0n1/queue/scheduler",
            "echo 'write back' | sudo tee /sys/block/nvme0n1/queue/write_cache",
            "echo 4 | sudo tee /proc/irq/41/smp_affinity_list && echo 5 | sudo tee /proc/irq/42/smp_affinity_list",
            "echo 2 | sudo tee /sys/block/nvme0n1/queue/rq_affinity",
            "echo 0 | sudo tee /proc/sys/net/ipv4/tcp_slow_start_after_idle",
            "echo '4096 16384 16777216' | sudo tee /proc/sys/net/ipv4/tcp_wmem",
            "for cpu in 2 5; do echo performance | sudo tee /sys/devices/system/cpu/cpu$cpu/cpufreq/scaling_governor; done",
            "echo 0 | sudo tee /proc/sys/kernel/numa_balancing",
        ]
    );
    for fix in fixes(&findings) {
        tree.apply(fix);
    }
    assert_eq!(
        tree.examine(&["/data"])
            .iter()
            .find(|finding| !finding.fix.is_empty()),
        None
    );
}

#[test]
fn limits_of_another_process_are_lifted_through_systemd() {
    let tree = Tree::tuned();
    tree.files(
        "/proc/77",
        &[
            ("status", "Cpus_allowed_list:\t0-3"),
            ("cgroup", "0::/system.slice/ringfence.service"),
        ],
    );
    tree.write("/proc/self/cgroup", "0::/");
    tree.files(
        SERVICE,
        &[
            ("../cpu.max", "150000 100000"),
            ("cpuset.cpus.effective", "0-3"),
            ("cpuset.mems.effective", "1"),
            ("memory.max", "536870912"),
            ("io.max", "259:0 rbps=max wbps=1048576 riops=max wiops=max"),
        ],
    );
    let findings = tree.examine_process(&["/data"], Some(77));
    let properties: Vec<_> = fixes(&findings)
        .iter()
        .map(|fix| fix.replace("sudo systemctl set-property ", ""))
        .collect();
    assert_eq!(
        properties,
        [
            "ringfence.service AllowedCPUs=4-7",
            "-- system.slice CPUQuota=",
            "-- ringfence.service AllowedMemoryNodes=0-1",
            "-- ringfence.service MemoryMax=1073741824",
            "-- ringfence.service IOReadBandwidthMax= IOWriteBandwidthMax= IOReadIOPSMax= IOWriteIOPSMax=",
        ]
    );
}

#[test]
fn interrupts_on_one_cpu_are_spread_unless_the_kernel_manages_them() {
    let tree = Tree::tuned();
    let card = tree.pci(5, 90, &["eth0-rx-0".to_owned(), "eth0-rx-1".to_owned()]);
    tree.link("/sys/class/net/eth0/device", &card);
    tree.files(
        "/sys/class/net",
        &[("eth0/operstate", "up"), ("lo/operstate", "unknown")],
    );
    tree.files(
        "/proc/irq",
        &[
            ("91/effective_affinity_list", "4"),
            ("42/effective_affinity_list", "5"),
        ],
    );
    tree.make_read_only("/proc/irq/42/smp_affinity_list");
    let findings = tree.examine(&["/data"]);
    assert_eq!(
        found(&findings, "interrupts")[0],
        "nvme0n1: IRQ 41-42 on CPU 5, placed by the kernel"
    );
    assert_eq!(
        fixes(&findings),
        [
            "echo 4 | sudo tee /proc/irq/90/smp_affinity_list && echo 5 | sudo tee /proc/irq/91/smp_affinity_list"
        ]
    );
}

#[test]
fn lvm_on_md_raid_is_followed_to_its_drives() {
    let tree = Tree::tuned();
    let member = tree.partition(&tree.nvme(1, "nvme1n1"), "nvme1n1p1", "259:11");
    let (md, dm) = (
        "/sys/devices/virtual/block/md0",
        "/sys/devices/virtual/block/dm-0",
    );
    tree.disk(md, "9:0");
    tree.disk(dm, "253:0");
    tree.link(&format!("{dm}/slaves/md0"), md);
    tree.link(&format!("{md}/slaves/nvme0n1"), "/sys/block/nvme0n1");
    tree.link(&format!("{md}/slaves/nvme1n1p1"), &member);
    tree.mounts(&["253:0 / /data rw,noatime - xfs /dev/mapper/vg-data rw"]);
    tree.files(
        "/sys/block",
        &[
            ("nvme1n1/queue/scheduler", "none [kyber]"),
            ("md0/queue/write_cache", "write through"),
        ],
    );
    let findings = tree.examine(&["/data"]);
    assert_eq!(found(&findings, "I/O scheduler").len(), 2);
    assert_eq!(
        fixes(&findings),
        [
            "echo 'write back' | sudo tee /sys/block/md0/queue/write_cache",
            "echo none | sudo tee /sys/block/nvme1n1/queue/scheduler",
        ]
    );
}

#[test]
fn a_journal_on_a_multipath_head_is_followed_to_each_path() {
    let tree = Tree::tuned();
    let subsystem = "/sys/devices/virtual/nvme-subsystem/nvme-subsys1";
    tree.disk(&format!("{subsystem}/nvme1n1"), "259:20");
    for controller in [1, 2] {
        let path = tree.nvme(controller, &format!("nvme1c{controller}n1"));
        tree.link(
            &format!("{subsystem}/nvme{controller}"),
            path.rsplit_once('/').unwrap().0,
        );
    }
    tree.mounts(&[
        "259:10 / /data rw,noatime - xfs /dev/nvme0n1p1 rw",
        "259:20 / /data/journal rw,noatime - ext4 /dev/nvme1n1 rw",
    ]);
    let findings = tree.examine(&["/data", "/data/journal", "/data/journal2"]);
    assert_eq!(found(&findings, "mount options").len(), 2);
    assert_eq!(
        found(&findings, "I/O scheduler"),
        ["nvme0n1: none", "nvme1c1n1: none", "nvme1c2n1: none"]
    );
    assert_eq!(
        found(&findings, "interrupts")[2],
        "nvme1c2n1: IRQ 61-62 on CPU 5-6"
    );
}

#[test]
fn virtio_and_rotating_disks_get_their_own_advice() {
    let tree = Tree::tuned();
    for (dir, number) in [("virtio1/block/vda", "254:0"), ("ata1/block/sdb", "8:16")] {
        let dir = format!("/sys/devices/pci0000:00/{dir}");
        tree.disk(&dir, number);
        tree.files(
            &dir,
            &[
                ("queue/scheduler", "none [mq-deadline]"),
                ("queue/rotational", "1"),
                ("queue/fua", "0"),
            ],
        );
    }
    tree.files(
        "/sys/block",
        &[
            ("vda/cache_type", "write back"),
            ("sdb/device/scsi_disk/0:0:0:0/cache_type", "write back"),
        ],
    );
    tree.make_read_only("/sys/block/vda/cache_type");
    tree.mounts(&[
        "254:0 / /a rw,relatime - ext4 /dev/vda rw",
        "8:16 / /b rw,relatime - ext4 /dev/sdb rw",
    ]);
    assert_eq!(
        fixes(&tree.examine(&["/a", "/b"])),
        [
            "echo none | sudo tee /sys/block/vda/queue/scheduler",
            "echo 'write through' | sudo tee /sys/block/sdb/device/scsi_disk/0:0:0:0/cache_type",
        ]
    );
}

#[test]
fn mount_commands_fit_the_file_system_and_are_quoted() {
    let tree = Tree::tuned();
    for (mount, dir, fix) in [
        (
            r"/ /bob's\040disk rw - ext4 /dev/x rw,nobarrier,discard",
            "/bob's disk/a",
            r"sudo mount -o remount,barrier,noatime,nodiscard '/bob'\''s disk'",
        ),
        (
            "/ /d rw,noatime - xfs /dev/x rw,discard,inode64",
            "/d",
            "sudo umount /d && sudo mount -t xfs -o rw,noatime,inode64,nodiscard /dev/x /d",
        ),
        (
            "/volumes/a /d rw,noatime - ext4 /dev/x rw,data=journal",
            "/d",
            "sudoedit /etc/fstab",
        ),
    ] {
        tree.mounts(&[&format!("259:10 {mount}")]);
        assert_eq!(fixes(&tree.examine(&[dir])), [fix]);
    }
}

#[test]
fn a_container_has_limits_but_no_visible_device() {
    let tree = Tree::tuned();
    tree.mounts(&[]);
    tree.write("/proc/self/cgroup", "0::/");
    tree.files(
        "/sys/fs/cgroup",
        &[
            ("cgroup.procs", ""),
            ("cpu.max", "200000 100000"),
            ("memory.max", "4294967296"),
        ],
    );
    let findings = tree.examine(&["/data"]);
    assert!(found(&findings, "block devices")[0].starts_with("unknown: none is visible below / (overlay)"));
    assert!(found(&findings, "cgroup CPU")[0].ends_with("in its runtime"));
    assert_eq!(
        found(&findings, "cgroup memory"),
        ["/sys/fs/cgroup/memory.max: 4096 MiB"]
    );
    assert_eq!(fixes(&findings), ["echo max | sudo tee /sys/fs/cgroup/cpu.max"]);
}

#[test]
fn cgroup_v1_limits_are_found_and_lifted() {
    let tree = Tree::tuned();
    tree.write(
        "/proc/self/cgroup",
        "4:memory:/a b\n3:cpu,cpuacct:/a b\n2:blkio:/a b\n0::/",
    );
    for (controller, file, text) in [
        ("cpu", "cpu.cfs_quota_us", "50000"),
        ("cpu", "cpu.cfs_period_us", "100000"),
        ("memory", "memory.limit_in_bytes", "1048576"),
        ("blkio", "blkio.throttle.write_iops_device", "259:0 100"),
    ] {
        tree.files(
            &format!("/sys/fs/cgroup/{controller}/a b"),
            &[("cgroup.procs", ""), (file, text)],
        );
    }
    assert_eq!(
        fixes(&tree.examine(&["/data"])),
        [
            "echo -1 | sudo tee '/sys/fs/cgroup/cpu/a b/cpu.cfs_quota_us'",
            "echo 2147483648 | sudo tee '/sys/fs/cgroup/memory/a b/memory.limit_in_bytes'",
            "echo '259:0 0' | sudo tee '/sys/fs/cgroup/blkio/a b/blkio.throttle.write_iops_device'",
        ]
    );
}

#[test]
fn an_empty_tree_is_unknown() {
    let findings = Tree::empty().examine(&["/data"]);
    assert_eq!(findings.len(), 10);
    assert!(
        findings
            .iter()
            .all(|finding| finding.found.starts_with("unknown: ")),
        "{findings:?}"
    );
}

#[test]
fn an_unreadable_file_is_named_and_not_guessed() {
    for file in [
        "/sys/block/nvme0n1/queue/scheduler",
        "/sys/block/nvme0n1/queue/write_cache",
        "/sys/block/nvme0n1/queue/fua",
        "/proc/irq/41/smp_affinity_list",
        "/proc/sys/kernel/numa_balancing",
        &format!("{SERVICE}/cpu.max"),
        &format!("{SERVICE}/cpuset.mems.effective"),
        &format!("{SERVICE}/memory.max"),
        &format!("{SERVICE}/io.max"),
    ] {
        let tree = Tree::tuned();
        tree.make_unreadable(file);
        let findings = tree.examine(&["/data"]);
        let expected = format!("unknown: cannot read {file}");
        assert!(
            findings.iter().any(|finding| finding.found == expected),
            "{file}: {findings:?}"
        );
        assert!(fixes(&findings).is_empty(), "{file}");
    }
}

#[test]
fn cpu_lists_round_trip_and_garbage_is_refused() {
    assert_eq!(format_ids(&parse_ids("0-2, 3,8,10-11").unwrap()), "0-3,8,10-11");
    for garbage in ["", "x", "3-1", "0-4000000000"] {
        assert_eq!(parse_ids(garbage), None, "{garbage}");
    }
}

#[test]
fn fixed_socket_buffers_are_judged_by_the_limits_that_bound_them() {
    let tree = Tree::tuned();
    tree.files(
        "/proc/sys/net",
        &[
            ("ipv4/tcp_wmem", "4096\t16384\t4194304"),
            ("core/wmem_max", "212992"),
            ("core/rmem_max", "212992"),
        ],
    );
    let chosen = Chosen {
        send_bytes: Some(102_400),
        receive_bytes: Some(1 << 20),
        replica_receive_bytes: Some(1 << 24),
        ..Chosen::default()
    };
    let findings = tree.examine_with(&["/data"], None, &chosen);
    assert!(found(&findings, "TCP")[1].starts_with("socket.send.buffer.bytes fixes the buffer at 100 KiB"));
    let fix = "echo 16777216 | sudo tee /proc/sys/net/core/rmem_max";
    assert_eq!(fixes(&findings), [fix, fix]);
    tree.apply(fix);
    assert!(fixes(&tree.examine_with(&["/data"], None, &chosen)).is_empty());
}

#[test]
fn cgroup_limits_are_judged_by_the_chosen_shards() {
    let tree = Tree::tuned();
    tree.write("/proc/self/cgroup", "0::/system.slice/ringfence.service");
    tree.files(
        SERVICE,
        &[("cpu.max", "300000 100000"), ("memory.max", "536870912")],
    );
    let warnings = |shards| {
        let chosen = Chosen {
            shards,
            ..Chosen::default()
        };
        fixes(&tree.examine_with(&["/data"], None, &chosen)).len()
    };
    assert_eq!([None, Some(3), Some(2)].map(warnings), [2, 2, 0]);
}

#[test]
fn few_connections_need_few_descriptors() {
    let mut config = super::Config::default();
    assert!(super::descriptors(&config) >= super::DESCRIPTORS);
    config.limits.max_connections = 100;
    config
        .given
        .insert("max.connections".to_owned(), "100".to_owned());
    assert_eq!(super::descriptors(&config), super::needed_descriptors(&config));
}
