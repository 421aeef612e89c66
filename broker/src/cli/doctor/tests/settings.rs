//! Advice for a broker whose settings choose its cores or its memory.

use std::path::Path;

use ringfence_core::settings::{Config, Cores};
use ringfence_engine::io::probe::Finding;

use super::super::tuning::Chosen;
use super::tree::{SERVICE, Tree};
use super::{fixes, found};

fn examine(tree: &Tree, cores: Cores) -> Vec<Finding> {
    let shards = match &cores {
        Cores::All => None,
        Cores::Count(count) => Some(*count),
        Cores::List(list) => Some(list.len() as u16),
    };
    let config = Config {
        cores,
        ..Config::default()
    };
    tree.examine_with(
        &["/data"],
        None,
        &Chosen::of(&config, Some(Path::new("/etc/a.toml")), shards),
    )
}

#[test]
fn only_listed_cores_need_a_governor_and_local_memory() {
    let tree = Tree::tuned();
    tree.write(
        "/sys/devices/system/cpu/cpu2/cpufreq/scaling_governor",
        "powersave",
    );
    tree.write(&format!("{SERVICE}/cpuset.mems.effective"), "1");
    assert_eq!(fixes(&examine(&tree, Cores::All)).len(), 2);
    let findings = examine(&tree, Cores::List(vec![4, 5]));
    assert_eq!(found(&findings, "CPU governor"), ["performance on CPU 4-5"]);
    assert!(fixes(&findings).is_empty(), "{findings:?}");
}

#[test]
fn interrupts_move_to_listed_cores() {
    let tree = Tree::tuned();
    tree.files(
        "/proc/irq",
        &[("41/smp_affinity_list", "0"), ("42/smp_affinity_list", "1")],
    );
    assert_eq!(
        fixes(&examine(&tree, Cores::List(vec![6, 7]))),
        [
            "echo 6 | sudo tee /proc/irq/41/smp_affinity_list && echo 7 | sudo tee /proc/irq/42/smp_affinity_list"
        ]
    );
}

#[test]
fn listed_cores_far_from_the_drive_are_moved_by_their_setting() {
    for (list, setting) in [(vec![0, 1], "shard.cores=4-5 "), (vec![3], "shard.cores=4-4 ")] {
        let findings = examine(&Tree::tuned(), Cores::List(list));
        assert!(found(&findings, "NUMA")[1].contains(setting), "{findings:?}");
        assert_eq!(fixes(&findings), ["sudoedit /etc/a.toml"]);
    }
}

#[test]
fn no_advice_leaves_a_broker_fewer_cpus_than_it_asks_for() {
    let tree = Tree::tuned();
    tree.write("/proc/self/status", "Cpus_allowed_list:\t0-3");
    tree.write("/sys/devices/system/node/node1/cpulist", "5-6");
    assert_eq!(
        fixes(&examine(&tree, Cores::Count(2))),
        ["sudo systemctl set-property ringfence.service AllowedCPUs=5-6"]
    );
    for cores in [Cores::Count(3), Cores::List(vec![0, 1])] {
        assert!(fixes(&examine(&tree, cores)).is_empty());
    }
}

#[test]
fn unpinned_shards_keep_automatic_balancing() {
    let tree = Tree::tuned();
    tree.write("/proc/sys/kernel/numa_balancing", "1");
    let cores = [Cores::Count(2), Cores::Count(8), Cores::List(vec![4, 5])];
    assert_eq!(cores.map(|it| fixes(&examine(&tree, it)).len()), [0, 1, 1]);
}

#[test]
fn a_memory_limit_is_judged_by_the_memory_that_is_set() {
    let tree = Tree::tuned();
    tree.write("/proc/meminfo", "MemTotal:        8388608 kB");
    tree.write(&format!("{SERVICE}/memory.max"), "536870912");
    for (shards, memory, limit) in [
        (Some(4), 400 << 20, None),
        (Some(2), 4 << 30, Some(4_u64 << 30)),
        (None, 4 << 30, Some(4 << 30)),
        (None, 400 << 20, Some(2 << 30)),
        (Some(2), 16 << 30, None),
    ] {
        let chosen = Chosen {
            shards,
            memory: Some(memory),
            ..Chosen::default()
        };
        let fix = limit.map(|it| format!("sudo systemctl set-property -- ringfence.service MemoryMax={it}"));
        let findings = tree.examine_with(&["/data"], None, &chosen);
        assert_eq!(fixes(&findings), Vec::from_iter(fix.as_deref()), "{chosen:?}");
    }
}
