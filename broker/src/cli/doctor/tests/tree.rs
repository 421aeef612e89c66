//! Constructed sysfs and procfs trees, laid out as Linux lays them out.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use ringfence_engine::io::probe::{Finding, Verdict};

use super::super::host::Host;
use super::super::tuning::{self, Chosen, Directory};

pub(super) const SERVICE: &str = "/sys/fs/cgroup/system.slice/ringfence.service";

pub(super) struct Tree(tempfile::TempDir);

impl Tree {
    pub(super) fn empty() -> Tree {
        Tree(tempfile::tempdir().unwrap())
    }

    /// Two sockets of four CPUs; `/data` is on a partition of an NVMe drive at the second.
    pub(super) fn tuned() -> Tree {
        let tree = Tree::empty();
        tree.files(
            "/sys/devices/system",
            &[
                ("cpu/online", "0-7"),
                ("node/online", "0-1"),
                ("node/node0/cpulist", "0-3"),
                ("node/node1/cpulist", "4-7"),
            ],
        );
        for cpu in 0..8 {
            tree.write(
                &format!("/sys/devices/system/cpu/cpu{cpu}/cpufreq/scaling_governor"),
                "performance",
            );
        }
        tree.files(
            "/proc",
            &[
                ("sys/kernel/numa_balancing", "0"),
                ("sys/net/ipv4/tcp_slow_start_after_idle", "0"),
                ("sys/net/ipv4/tcp_wmem", "4096\t16384\t16777216"),
                ("sys/net/ipv4/tcp_rmem", "4096\t131072\t33554432"),
                ("sys/vm/zone_reclaim_mode", "0"),
                ("self/status", "Name:\tringfence\nCpus_allowed_list:\t0-63"),
                ("self/cgroup", "0::/system.slice/ringfence.service"),
            ],
        );
        tree.files(
            SERVICE,
            &[
                ("cgroup.procs", ""),
                ("../cgroup.procs", ""),
                ("cpu.max", "max 100000"),
                ("memory.max", "max"),
                ("io.max", "8:0 rbps=1 wbps=max riops=max wiops=max"),
                ("cpuset.cpus.effective", "0-7"),
                ("cpuset.mems.effective", "0-1"),
            ],
        );
        let drive = tree.nvme(0, "nvme0n1");
        tree.partition(&drive, "nvme0n1p1", "259:10");
        tree.mounts(&["259:10 / /data rw,noatime shared:1 - xfs /dev/nvme0n1p1 rw,inode64"]);
        tree
    }

    fn at(&self, path: &str) -> PathBuf {
        let path = self.0.path().join(path.trim_start_matches('/'));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }

    pub(super) fn write(&self, path: &str, text: &str) {
        fs::write(self.at(path), format!("{text}\n")).unwrap();
    }

    pub(super) fn files(&self, dir: &str, files: &[(&str, &str)]) {
        for (name, text) in files {
            self.write(&format!("{dir}/{name}"), text);
        }
    }

    pub(super) fn link(&self, path: &str, target: &str) {
        symlink(self.at(target), self.at(path)).unwrap();
    }

    pub(super) fn make_read_only(&self, path: &str) {
        fs::set_permissions(self.at(path), fs::Permissions::from_mode(0o444)).unwrap();
    }

    /// Root reads any file, but not a directory in its place.
    pub(super) fn make_unreadable(&self, path: &str) {
        fs::remove_file(self.at(path)).unwrap();
        fs::create_dir(self.at(path)).unwrap();
    }

    /// Lines of `mountinfo`, from the device number on.
    pub(super) fn mounts(&self, lines: &[&str]) {
        let lines = ["0:30 / / rw,relatime - overlay overlay rw"].iter().chain(lines);
        self.write(
            "/proc/self/mountinfo",
            &lines.map(|line| format!("2 1 {line}\n")).collect::<String>(),
        );
    }

    pub(super) fn disk(&self, dir: &str, number: &str) {
        self.write(&format!("{dir}/dev"), number);
        self.files(
            &format!("{dir}/queue"),
            &[
                ("scheduler", "[none] mq-deadline kyber"),
                ("rotational", "0"),
                ("write_cache", "write back"),
                ("fua", "1"),
                ("rq_affinity", "1"),
            ],
        );
        self.link(&format!("/sys/block/{}", dir.rsplit('/').next().unwrap()), dir);
        self.link(&format!("/sys/dev/block/{number}"), dir);
    }

    pub(super) fn partition(&self, disk: &str, name: &str, number: &str) -> String {
        let dir = format!("{disk}/{name}");
        self.files(&dir, &[("partition", "1"), ("dev", number)]);
        self.link(&format!("/sys/dev/block/{number}"), &dir);
        dir
    }

    /// A PCI function on node 1, with an interrupt for each handler, from `first_irq` and from CPU 4 on.
    pub(super) fn pci(&self, slot: u32, first_irq: u32, handlers: &[String]) -> String {
        let dir = format!("/sys/devices/pci0000:80/0000:8{slot}:00.0");
        self.files(&dir, &[("class", "0x010802"), ("numa_node", "1")]);
        for ((irq, cpu), handler) in (first_irq..).zip(4..).zip(handlers) {
            self.write(&format!("{dir}/msi_irqs/{irq}"), "msix");
            self.write(&format!("/proc/irq/{irq}/smp_affinity_list"), &cpu.to_string());
            fs::create_dir(self.at(&format!("/proc/irq/{irq}/{handler}"))).unwrap();
        }
        dir
    }

    /// A controller with an admin queue and two I/O queues, and one namespace.
    pub(super) fn nvme(&self, controller: u32, name: &str) -> String {
        let handlers = [0, 1, 2].map(|queue| format!("nvme{controller}q{queue}"));
        let function = self.pci(controller, 40 + 10 * controller, &handlers);
        let dir = format!("{function}/nvme/nvme{controller}/{name}");
        self.disk(&dir, &format!("259:{controller}"));
        dir
    }

    pub(super) fn examine(&self, dirs: &[&str]) -> Vec<Finding> {
        self.examine_process(dirs, None)
    }

    pub(super) fn examine_process(&self, dirs: &[&str], pid: Option<u32>) -> Vec<Finding> {
        self.examine_with(dirs, pid, &Chosen::default())
    }

    /// Also checks what holds for every tree: it is unchanged, nothing fails, and exactly the warnings have a command.
    pub(super) fn examine_with(&self, dirs: &[&str], pid: Option<u32>, chosen: &Chosen) -> Vec<Finding> {
        let root = self.0.path().canonicalize().unwrap();
        let dirs: Vec<_> = dirs
            .iter()
            .map(|dir| Directory {
                path: dir.into(),
                device: None,
            })
            .collect();
        let before = snapshot(&root);
        let findings = tuning::examine(&Host::new(&root, pid), &dirs, chosen);
        assert_eq!(snapshot(&root), before);
        for finding in &findings {
            let expected = if finding.fix.is_empty() { Verdict::Ok } else { Verdict::Warn };
            assert_eq!(finding.verdict, expected, "{finding:?}");
        }
        findings
    }

    /// Runs a fix in a shell whose `sudo` can only write to existing files of this tree.
    pub(super) fn apply(&self, fix: &str) {
        let script = format!(r#"sudo() {{ [ "$1" = tee ] && [ -f "./$2" ] && cat >"./$2"; }}; {fix}"#);
        let status = Command::new("sh")
            .args(["-ec", &script])
            .current_dir(self.0.path())
            .status();
        assert!(status.unwrap().success(), "{fix}");
    }
}

fn snapshot(dir: &Path) -> BTreeMap<PathBuf, (SystemTime, Option<Vec<u8>>)> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let metadata = path.symlink_metadata().unwrap();
        if metadata.is_dir() {
            all.extend(snapshot(&path));
        }
        let content = fs::read(&path).ok();
        all.insert(path, (metadata.modified().unwrap(), content));
    }
    all
}
