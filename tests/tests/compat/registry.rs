//! A rolling upgrade keeps settings, users, ACLs and quotas, whichever release takes a change or is the controller.

use ringfence_harness::certificates::Authority;
use ringfence_harness::security::Identity;
use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, program, wait_until};

use super::{Release, released_cluster, restart};

/// Each round adds a user with an ACL and a quota, revokes those of the round before, and changes the retention. Round 0
/// is never revoked.
struct Rounds<'a> {
    ca: &'a Authority,
    last: u64,
}

fn user(round: u64) -> String {
    format!("user{round:02}")
}

fn acl(round: u64) -> String {
    format!("--allow User:{} --operation read --topic kept", user(round))
}

fn retention(round: u64) -> String {
    (9_000_000_001 + round).to_string()
}

impl Rounds<'_> {
    fn grant(&self, broker: &Broker) {
        broker.add_user(&user(self.last));
        broker.run(&format!("acls add {}", acl(self.last)), "");
        broker.run(
            &format!("quotas set --client-id {} --produce 5MiB", user(self.last)),
            "",
        );
        broker.run(
            &format!("config set log.retention.ms={}", retention(self.last)),
            "",
        );
    }

    fn change_through(&mut self, broker: &Broker) {
        if self.last > 0 {
            broker.run(&format!("users delete {}", user(self.last)), "");
            broker.run(&format!("acls remove {}", acl(self.last)), "");
            broker.run(&format!("quotas delete --client-id {}", user(self.last)), "");
        }
        self.last += 1;
        self.grant(broker);
    }

    fn assert_kept(&self, broker: &Broker) {
        for command in ["users list", "acls list", "quotas list"] {
            let listed = broker.run(command, "");
            let rounds = (0..=self.last).filter(|round| listed.contains(&user(*round)));
            assert_eq!(Vec::from_iter(rounds), [0, self.last], "{command}: {listed}");
        }
        wait_until("the retention", || {
            broker
                .run("topics describe kept --json", "")
                .contains(&retention(self.last))
        });
        let describe =
            |round| broker.cli_as(&Identity::user(self.ca, &user(round)), &["topics", "list"], b"");
        let output = describe(self.last);
        assert!(
            String::from_utf8_lossy(&output.stdout).contains("kept"),
            "{output:?}"
        );
    }
}

fn controller(members: &Members) -> u32 {
    let mut found = None;
    wait_until("a controller", || {
        found = members.controller();
        found.is_some()
    });
    found.expect("it was awaited")
}

pub(super) fn upgrade_cluster(release: Release) {
    let ca = Authority::new("compat");
    let (mut members, _) = released_cluster(release, &ca);
    let mut rounds = Rounds { ca: &ca, last: 0 };
    rounds.grant(&members.brokers[0]);
    rounds.change_through(&members.brokers[0]);

    let old = controller(&members);
    let new = [old % 3 + 1, (old + 1) % 3 + 1];
    // The controller stays old until its broker restarts, when only new ones can succeed it.
    for (node, is_upgrade) in [(new[0], true), (new[1], true), (old, false), (old, true)] {
        restart(&mut members, node, is_upgrade);
        rounds.assert_kept(members.node(node));
        let elected = controller(&members);
        assert_eq!(members.node(elected).setup.program == program(), node == old);
        // The other two steps bring no new combination of releases.
        if node == new[0] || !is_upgrade {
            for (through, other) in [(new[0], old), (old, new[0])] {
                rounds.change_through(members.node(through));
                rounds.assert_kept(members.node(other));
            }
        }
    }

    members.brokers.iter_mut().for_each(Broker::kill);
    members.etcd.wipe();
    members
        .brokers
        .iter_mut()
        .for_each(|broker| broker.setup.args.push("--recover-metadata".into()));
    members.restart_together(&[1, 2, 3]);
    rounds.assert_kept(members.node(new[1]));
}
