//! A node with a mirror's copy, and the node that it was copied from.

use ringfence_tests::mirror::{Mirror, wait_complete};
use ringfence_tests::process::{Broker, Setup, scratch, wait_until};

use super::{Archive, abort_and_commit, ageless, digest, replace};
use crate::Release;

const ACL: &str = "--allow User:alice --operation read --topic ledger";

fn site(setup: Setup) -> Setup {
    ageless(setup.small().small_server())
        .text("authorizer.class.name", "StandardAuthorizer")
        .text("super.users", "User:ANONYMOUS")
}

fn ledger_digest(broker: &Broker) -> String {
    let records = broker.run("consume ledger --from beginning --json", "");
    let fields = records.lines().flat_map(|line| {
        let record: serde_json::Value = serde_json::from_str(line).expect("JSON");
        ["offset", "timestamp", "value"].map(|key| record[key].to_string())
    });
    digest([fields.collect::<String>().into_bytes()].into_iter())
}

fn store(release: Release) -> Archive {
    let dirs = [scratch(), scratch()];
    let mut brokers = dirs
        .each_ref()
        .map(|it| site(Setup::of(release.program(), it.path())).start());
    let [copy, source] = &brokers;
    source.run("topics create ledger --partitions 1", "");
    source.run("produce ledger", "first\nsecond\n");
    abort_and_commit(std::slice::from_ref(source));
    source.run("consume ledger --group billing --from beginning --max 1", "");
    source.run(&format!("acls add {ACL}"), "");
    let mirror = Mirror::start(source, copy, &["--access"]);
    wait_complete(copy);
    wait_until("the group and the ACL", || {
        copy.shown(&["groups", "list"]).contains("billing") && copy.run("acls list", "").contains("alice")
    });
    drop(mirror);
    let digest = ledger_digest(source);
    Archive(scratch()).take(&mut brokers, &digest)
}

#[test]
fn a_copy_of_every_release_opens_whole_and_continues() {
    for release in Release::ALL.into_iter().filter(|it| *it >= Release::Eighth) {
        let (archive, dirs) = (Archive::open(release, "mirror", store), [scratch(), scratch()]);
        archive.assert_cluster_record(7);
        let [mut copy, source] = [1, 2].map(|node| {
            let setup = site(Setup::new(dirs[node - 1].path()));
            replace(&archive.path(node), &setup.data);
            setup.start()
        });
        archive.assert_digest(&ledger_digest(&copy));
        assert!(
            copy.cli(&["produce", "ledger"], b"x\n")
                .stderr
                .contains("read-only")
        );

        // The ACL becomes known as a copy together with the new one.
        source.run("produce ledger", "later\n");
        source.run("acls add --allow User:bob --operation read --topic ledger", "");
        let _mirror = Mirror::start(&source, &copy, &["--access", "--source-moved"]);
        wait_complete(&copy);
        wait_until("the new ACL", || copy.run("acls list", "").contains("bob"));
        source.run(&format!("acls remove {ACL}"), "");
        wait_until("the revocation", || !copy.run("acls list", "").contains("alice"));
        copy.run("mirror drill start --topics ledger", "");
        copy.run("produce ledger", "rehearsal\n");
        copy.run("mirror drill end --yes", "");
        copy.run("mirror promote --topics ledger", "");
        assert_eq!(
            copy.run("consume ledger --group billing --max 3", ""),
            "second\ncommitted\nlater\n"
        );
        copy.run("config set log.retention.ms=9000000000000", "");
        wait_until("the default retention", || {
            copy.run("topics describe ledger", "").contains("9000000000000")
        });
        if release == Release::Eighth {
            assert!(copy.stop().success());
            copy.setup.program = release.program();
            assert!(copy.setup.refused().1.contains("format 8 is not known"));
        }
    }
}
