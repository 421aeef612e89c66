//! Commands that would change the topics of another cluster, in the bucket that it uses.

use std::fs;
use std::path::Path;

use ringfence_harness::process::{Broker, scratch, wait_until};
use serde_json::Value;

use super::grace::with_default_grace;
use super::restore::{assert_continues, command, copy, empty, remove, topic};
use super::{TIERED, assert_reads, files, filled, kafka};
use crate::setting_effects::{assert_asks, on_terminal};
use crate::{assert_refused, json};

const FLAG: &str = "add --holder-is-gone";

/// The preview names the refusal, and neither it nor the command changes a descriptor.
#[track_caller]
fn assert_guarded(broker: &Broker, words: &str, bucket: &Path, cause: &str) {
    let before = files(bucket, "/topic/");
    let preview = broker.cli(&command(words, bucket).split(' ').collect::<Vec<_>>(), b"");
    assert!(preview.code == 0 && preview.stderr.contains(cause), "{preview:?}");
    assert_refused(broker, &command(&format!("{words} --execute"), bucket), cause);
    assert_eq!(files(bucket, "/topic/"), before);
}

fn owner(broker: &Broker, name: &str, bucket: &Path) -> String {
    let found = topic(broker, &format!("restore {name}"), bucket);
    found["owner"].as_str().expect("an id").to_owned()
}

#[test]
fn a_rehearsal_in_the_bucket_of_a_live_cluster_takes_nothing_from_it() {
    let (dir, links) = (scratch(), scratch());
    let (bucket, alias) = (dir.path(), links.path().join("alias"));
    let (live, _) = filled(bucket, 10, with_default_grace);
    std::os::unix::fs::symlink(bucket, &alias).expect("it is writable");
    let spare = empty(&alias);
    for words in ["restore", "restore t", "restore --yes", "rebuild"] {
        assert_guarded(&spare.broker, words, &alias, FLAG);
    }
    let take = command("restore --holder-is-gone --execute", &alias);
    assert_asks(&spare.broker, &take, "may still use this very bucket");

    // Each piece of the advice works.
    let elsewhere = copy(bucket, &[]);
    let rehearsal = empty(elsewhere.path());
    let (code, shown) = on_terminal(
        &rehearsal.broker,
        &command("restore --execute", elsewhere.path()),
        "",
    );
    assert!(
        code == 0 && !shown.contains("[y/N]") && !shown.contains("warning"),
        "{shown}"
    );
    spare
        .broker
        .run(&command("restore t --as t --execute", &alias), "");
    assert_reads(&mut kafka(&spare.broker), 0..10);
    assert_continues(&live.broker, 0, 10);

    // Both clusters now have a deleted topic of that name.
    let [production, own] = [&live, &spare].map(|it| json(&it.broker, "cluster")["cluster"].take());
    for broker in [&live.broker, &spare.broker] {
        broker.run(&format!("topics alter t --config {}=1d", super::GRACE), "");
        broker.run("topics delete t", "");
        wait_until("the deletion", || json(broker, "topics list")[0].is_null());
    }
    let of = |cluster: &Value| format!("t --owner {}", cluster.as_str().expect("an id"));
    for words in ["purge t".to_owned(), format!("restore {}", of(&production))] {
        assert_guarded(&spare.broker, &words, &alias, FLAG);
    }
    spare
        .broker
        .run(&command(&format!("purge {} --execute", of(&own)), &alias), "");
    live.broker.run(&command("restore t --execute", bucket), "");
    assert_reads(&mut kafka(&live.broker), 0..19);
}

#[test]
fn the_flag_takes_the_topics_of_one_cluster_only() {
    let dir = scratch();
    let bucket = dir.path();
    let (mut lost, _) = filled(bucket, 10, |setup| setup);
    let (live, new) = (empty(bucket), empty(bucket));
    live.broker
        .run(&format!("topics create u --partitions 1 {TIERED}"), "");
    wait_until("its manifest", || {
        let all = json(&live.broker, &command("rebuild --holder-is-gone", bucket));
        all["topics"][1]["state"] == "sound"
    });
    let owners = ["t", "u"].map(|name| owner(&new.broker, name, bucket));
    lost.broker.kill();
    assert_guarded(
        &new.broker,
        "restore --holder-is-gone",
        bucket,
        "add --owner CLUSTER",
    );
    assert_refused(
        &new.broker,
        &command("restore --owner x", bucket),
        "belongs to cluster x",
    );
    let restore = format!("restore --owner {} --holder-is-gone --execute", owners[0]);
    assert_eq!(topic(&new.broker, &restore, bucket)["state"], "restored");
    assert_reads(&mut kafka(&new.broker), 0..10);
    assert_eq!(owner(&new.broker, "u", bucket), owners[1]);

    // The former owner does not take it back by accident either.
    lost.broker = lost.broker.setup.start();
    assert_guarded(&lost.broker, "restore t", bucket, FLAG);
}

#[test]
fn a_bucket_without_a_readable_claim_does_not_pass_for_a_copy() {
    let dir = scratch();
    let bucket = dir.path();
    drop(filled(bucket, 1, |setup| setup));
    let claims = files(bucket, "/owner/");
    let new = empty(bucket);
    fs::write(claims.last().expect("a claim"), "x").expect("it is writable");
    assert_guarded(&new.broker, "restore", bucket, FLAG);
    remove(&claims);
    assert_guarded(&new.broker, "restore", bucket, FLAG);
}
