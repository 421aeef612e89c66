//! Features, and brokers of a release without them.

use super::*;
use crate::NodeId;
use crate::features::{FeatureLevel, incarnation_id};
use crate::settings::tier::GRACE;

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
    assert_was_refused(&mut rig, "broker 3 runs a release before 0.6.0");
    // The session of the former process ends.
    rig.run(rig.settings.session_ms as usize / 50);
    assert!(!rig.controller.brokers.is_alive(NodeId(3)));
}

#[test]
fn silence_deposes_no_controller_that_the_previous_release_could_succeed() {
    let mut rig = Rig::new(3);
    rig.controller.set_lease(NodeId(1), 2_000 * MS);
    restart(&mut rig, 3, previous_release);
    assert_eq!(rig.controller.deposable(), None);
    restart(&mut rig, 3, incarnation_id);
    assert_eq!(rig.controller.deposable().map(|it| it.node), Some(NodeId(1)));
}

#[test]
fn a_grace_period_waits_for_every_broker_and_then_keeps_old_ones_out() {
    let mut rig = Rig::new(3);
    restart(&mut rig, 3, previous_release);
    let (_, message) = refusal(rig.response(create("t", 1, &[(GRACE, "0")]))).unwrap();
    assert!(message.contains(&format!("without {GRACE}")), "{message}");
    restart(&mut rig, 3, incarnation_id);
    rig.create("t", 1, &[(GRACE, "0")]);
    restart(&mut rig, 3, previous_release);
    assert_was_refused(&mut rig, &format!("uses {GRACE}"));
}
