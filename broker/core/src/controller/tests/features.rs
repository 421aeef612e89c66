//! Brokers of a release that is too old.

use super::*;
use crate::NodeId;
use crate::metadata::features::FeatureLevel;

fn restart(rig: &mut Rig, node: u32, announce: impl Fn(u64) -> u64) {
    rig.start(node, node as u8);
    let life = rig.brokers.get_mut(&node).unwrap().lives.last_mut().unwrap();
    *life = announce(*life);
    rig.run(10);
}

fn previous_release(life: u64) -> u64 {
    FeatureLevel::OLDEST.incarnation_id(life)
}

fn refusal(response: Response<BufSlice>) -> Option<(WireError, String)> {
    match response {
        Response::Refused(refusal) => Some((refusal.error?, refusal.message)),
        _ => None,
    }
}

fn assert_was_refused(rig: &mut Rig, cause: &str) {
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
fn a_broker_before_the_previous_release_is_refused() {
    let mut rig = Rig::new(3);
    restart(&mut rig, 3, |life| previous_release(life) - (1 << 48));
    assert_was_refused(&mut rig, "broker 3 runs a release before 0.7.0");
    // The session of the former process ends.
    rig.run(rig.settings.session_ms as usize / 50);
    assert!(!rig.controller.brokers.is_alive(NodeId(3)));
}

#[test]
fn a_broker_of_the_previous_release_is_admitted() {
    let mut rig = Rig::new(3);
    restart(&mut rig, 3, previous_release);
    rig.run(rig.settings.session_ms as usize / 50);
    assert!(rig.controller.brokers.is_alive(NodeId(3)));
}
