//! ISR expansions share the writes of their chunk.

use super::*;

#[test]
fn expansions_wait_for_each_other_but_not_for_long_and_not_when_urgent() {
    let mut rig = Rig::new(3);
    let id = rig.create_on("t", &[&[1, 2, 3][..]; 64]);
    let mut change = |indexes: std::ops::Range<u32>, members: usize, rounds| {
        indexes.for_each(|index| rig.want(id, index, &[(1, 0), (2, 0), (3, 0)][..members]));
        rig.run(rounds);
        (0..64)
            .filter(|index| rig.record(id, *index).isr.len() == 3)
            .count()
    };
    assert_eq!(change(0..64, 2, 2), 0);
    assert_eq!(change(0..10, 3, 2), 0);
    assert_eq!(change(10..20, 3, 40), 20, "after two seconds");
    assert_eq!(change(0..1, 1, 2), 19, "a shrink");
    assert_eq!(change(0..1, 3, 2), 20, "the leader was alone");
    assert_eq!(change(20..40, 3, 2), 20);
    assert_eq!(change(40..60, 3, 2), 60, "nearly all have caught up");
}
