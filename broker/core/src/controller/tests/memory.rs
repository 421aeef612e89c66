//! `topic.memory.bytes`.

use super::*;
use crate::limits::budget::Budgets;
use crate::metadata::topic_memory::TopicBudget;
use crate::settings::Config;

#[test]
fn concurrent_creations_share_the_budget() {
    let mut rig = Rig::new(3);
    let settings = Config::of(&[("topic.memory.bytes".into(), "1048576".into())].into());
    let budgets = Budgets::new(settings.memory);
    rig.controller.set_topic_budget(TopicBudget::new(&budgets));
    let calls = [("a", 100), ("b", 100), ("c", 1)].map(|(name, count)| rig.call(create(name, count, &[])));
    rig.run(10);
    let is_refused = calls.map(|call| match &rig.responses[&call] {
        Response::CreateTopic(_) => false,
        Response::Refused(refusal) if refusal.message.contains("broker setting 'topic.memory.bytes'") => true,
        other => panic!("{other:?}"),
    });
    assert_eq!(is_refused, [false, true, false]);
    assert_eq!(budgets.refusals(), 1);
}
