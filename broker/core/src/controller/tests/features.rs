//! Features, and brokers of a release without them.

use ringfence_protocol::native::{AlterTopic, Setting};

use super::*;
use crate::features::incarnation_id;
use crate::security::broker_settings::write_settings;

/// The rig's brokers announce no feature unless they are upgraded.
fn restart(rig: &mut Rig, node: u32, is_upgraded: bool) {
    rig.start(node, node as u8);
    let lives = &mut rig.brokers.get_mut(&node).unwrap().lives;
    if let Some(life) = lives.last_mut().filter(|_| is_upgraded) {
        *life = incarnation_id(*life);
    }
    rig.run(10);
}

fn refusal(response: Response<BufSlice>) -> Option<(WireError, String)> {
    match response {
        Response::Refused(refusal) => Some((refusal.error?, refusal.message)),
        _ => None,
    }
}

fn assert_keeps_out(rig: &mut Rig, node: u32, cause: &str) {
    restart(rig, node, false);
    let refusals = std::mem::take(&mut rig.responses)
        .into_values()
        .filter_map(refusal);
    let messages: Vec<String> = refusals.map(|(_, message)| message).collect();
    assert!(
        messages.iter().any(|message| message.contains(cause)),
        "{messages:?}"
    );
}

#[test]
fn stored_topic_defaults_keep_old_brokers_out() {
    let mut rig = Rig::new(3);
    (1..=3).for_each(|node| restart(&mut rig, node, true));
    rig.edit(vec![
        write_settings(None, [("log.retention.ms".into(), "-1".into())].into()).into(),
    ]);
    assert_keeps_out(&mut rig, 3, "uses stored topic defaults");
}

#[test]
fn compaction_waits_for_every_broker_and_then_keeps_old_ones_out() {
    let mut rig = Rig::new(3);
    rig.create("old", 1, &[]);
    let alter = || {
        let (key, value) = ("cleanup.policy".into(), "compact,delete".into());
        Request::AlterTopic(AlterTopic {
            name: "old".into(),
            set: vec![Setting { key, value }],
            unset: Vec::new(),
        })
    };
    [1, 2].into_iter().for_each(|node| restart(&mut rig, node, true));
    rig.kill(3);
    for request in [create("new", 1, &[("cleanup.policy", "compact")]), alter()] {
        let (error, message) = refusal(rig.response(request)).unwrap();
        assert_eq!(error, WireError::InvalidConfig);
        assert!(
            message.starts_with("broker 3 runs a release without compaction"),
            "{message}"
        );
    }
    restart(&mut rig, 3, true);
    assert_eq!(refusal(rig.response(alter())), None);
    assert_keeps_out(&mut rig, 3, "uses compaction");
    assert!(rig.brokers[&3].topics.is_empty());
}

#[test]
fn quorum_commit_keeps_old_brokers_out() {
    let mut rig = Rig::new(3);
    (1..=3).for_each(|node| restart(&mut rig, node, true));
    rig.create("t", 1, &[("commit.rule", "quorum")]);
    assert_keeps_out(&mut rig, 3, "uses quorum commit");
}

#[test]
fn a_record_limit_waits_for_every_broker_and_then_keeps_old_ones_out() {
    const KEY: &str = "max.decompressed.message.bytes";
    let mut rig = Rig::new(3);
    rig.create("unlimited", 1, &[(KEY, "2147483639")]);
    let (_, message) = refusal(rig.response(create("t", 1, &[(KEY, "1000")]))).unwrap();
    assert!(message.contains(&format!("without {KEY}")), "{message}");
    (1..=3).for_each(|node| restart(&mut rig, node, true));
    rig.create("t", 1, &[(KEY, "1000")]);
    assert_keeps_out(&mut rig, 3, &format!("uses {KEY}"));
}

#[test]
fn a_grace_period_waits_for_every_broker_and_then_keeps_old_ones_out() {
    use crate::settings::tier::GRACE;
    let mut rig = Rig::new(3);
    let (_, message) = refusal(rig.response(create("t", 1, &[(GRACE, "0")]))).unwrap();
    assert!(message.contains(&format!("without {GRACE}")), "{message}");
    (1..=3).for_each(|node| restart(&mut rig, node, true));
    rig.create("t", 1, &[(GRACE, "0")]);
    assert_keeps_out(&mut rig, 3, &format!("uses {GRACE}"));
}
