//! Histories written by hand for each broken promise, and drawn ones: valid histories pass, each mutation is caught.

use proptest::prelude::*;

use super::*;
use crate::torture::record::Dice;

/// Judges lines; the first is line 2 of a file.
fn judge(lines: &[&str]) -> Verdict {
    let events: Vec<Event> = lines
        .iter()
        .map(|line| Event::parse(line).unwrap_or_else(|| panic!("{line}")))
        .collect();
    verdict(&events, 1)
}

/// Judges events of two producers, in one go or partition by partition.
fn verdict(events: &[Event], passes: u32) -> Verdict {
    let mut all = Verdict::default();
    for pass in 0..passes {
        let mut judge = Judge::new(3, 2, |partition| partition % passes == pass);
        for (at, event) in events.iter().enumerate() {
            judge.take(at as u64 + 2, event).unwrap();
        }
        all.add(judge.finish());
    }
    all
}

/// Partition 0 of producer 0: three records sent, acknowledged, read live and at the end.
const GOOD: [&str; 14] = [
    "S 1 0 0 0 aa",
    "S 2 0 0 1 bb",
    "A 3 0 0 0 0 2",
    "A 4 0 0 1 1 2",
    "R 5 0 0 0 0 0 aa 7 0 0",
    "S 6 0 0 2 cc",
    "R 7 0 0 1 0 1 bb 7 0 1",
    "A 8 0 0 2 2 2",
    "W 9",
    "R 10 final 0 0 0 0 aa 7 0 0",
    "R 11 final 0 1 0 1 bb 7 0 1",
    "R 12 final 0 2 0 2 cc 7 0 2",
    "E 13 0 0 3",
    "N 14 end",
];

/// The good history with line `at` replaced by `lines`.
fn with<'a>(at: usize, lines: &[&'a str]) -> Vec<&'a str> {
    let mut all = GOOD.to_vec();
    all.splice(at..=at, lines.iter().copied());
    all
}

/// Demands violations of exactly these kinds; `lines` prove the first.
fn check(history: &[&str], kinds: &[Kind], lines: &[u64]) {
    let verdict = judge(history);
    let found: Vec<Kind> = verdict.violations.iter().map(|(_, found)| found.kind).collect();
    assert_eq!(found, kinds, "{:?}", verdict.violations);
    let first = verdict.violations.iter().next();
    assert_eq!(
        first.map(|(_, found)| found.lines.as_slice()).unwrap_or_default(),
        lines
    );
}

#[test]
fn a_good_history_passes() {
    check(&GOOD, &[], &[]);
    let verdict = judge(&GOOD);
    // Partitions 1 and 2 were never read.
    assert_eq!((verdict.unread, verdict.unknown_stored), (vec![1, 2], 0));
}

#[test]
fn an_acknowledged_record_that_is_not_there_is_lost() {
    // At the end of the log, then one that was replaced by another.
    let mut short = with(11, &[]);
    short[11] = "E 13 0 0 2";
    check(&short, &[Kind::LostAck], &[7, 9, 13]);
    let all = judge(&with(11, &["R 12 final 0 2 1 0 dd 8 0 0"])).violations;
    assert_eq!((all.of(Kind::LostAck), all.of(Kind::Phantom)), (1, 1));
}

#[test]
fn a_topic_that_is_empty_at_the_end_has_lost_everything() {
    let mut empty = GOOD[..9].to_vec();
    empty.push("E 13 0 0 0");
    let violations = judge(&empty).violations;
    assert_eq!(violations.of(Kind::LostAck), 3);
    assert_eq!(violations.of(Kind::LostRead), 2);
}

#[test]
fn a_record_without_acknowledgement_may_be_there_or_not() {
    check(&with(7, &["U 8 0 0 2 the connection ended"]), &[], &[]);
    let mut absent = with(7, &["U 8 0 0 2 the connection ended"]);
    absent.remove(11);
    absent[11] = "E 13 0 0 2";
    check(&absent, &[], &[]);
    assert_eq!(judge(&with(7, &["U 8 0 0 2 x"])).unknown_stored, 1);
    // Still on its way when the run ended.
    check(&with(7, &[]), &[], &[]);
}

#[test]
fn what_a_consumer_saw_must_stay() {
    let mut gone = with(7, &["U 8 0 0 2 x", "R 8 0 0 2 0 2 cc 7 0 2"]);
    gone.remove(12);
    gone[12] = "E 13 0 0 2";
    check(&gone, &[Kind::LostRead], &[10, 14]);
}

#[test]
fn records_nobody_sent_are_phantoms() {
    check(
        &with(11, &[GOOD[11], "R 12 final 0 3 0 3 dd 7 0 3"]),
        &[Kind::Phantom],
        &[14],
    );
    check(
        &with(11, &[GOOD[11], "R 12 final 0 3 foreign run dd 40"]),
        &[Kind::Phantom],
        &[14],
    );
    // Seen before it was sent: whoever made it, it was not the producer.
    let early = [
        "R 1 0 0 0 0 0 aa 7 0 0",
        "S 2 0 0 0 aa",
        "R 3 final 0 0 0 0 aa 7 0 0",
        "E 4 0 0 1",
    ];
    check(&early, &[Kind::Phantom], &[2]);
}

#[test]
fn other_bytes_are_corrupt() {
    check(
        &with(11, &["R 12 final 0 2 0 2 ff 7 0 2"]),
        &[Kind::Corrupt],
        &[7, 13],
    );
    let violations = judge(&with(11, &["R 12 final 0 2 foreign checksum ff 40"])).violations;
    assert_eq!(
        (violations.of(Kind::Corrupt), violations.of(Kind::LostAck)),
        (1, 1)
    );
}

#[test]
fn a_record_twice_is_a_duplicate() {
    // Stored again under a new producer id, as by a client that does not know better.
    let mut twice = with(11, &[GOOD[11], "R 12 final 0 3 0 2 cc 8 0 0"]);
    twice[13] = "E 13 0 0 4";
    check(&twice, &[Kind::Duplicate], &[13, 14]);
}

#[test]
fn an_acknowledged_record_behind_a_later_one_is_reordered() {
    let history = |acked: &'static str| {
        vec![
            "S 1 0 0 0 aa",
            "S 2 0 0 1 bb",
            "A 3 0 0 1 0 1",
            acked,
            "R 5 final 0 0 0 1 bb 7 0 0",
            "R 6 final 0 1 0 0 aa 8 0 0",
            "E 7 0 0 2",
        ]
    };
    check(&history("A 4 0 0 0 1 1"), &[Kind::Reorder], &[5, 6, 7]);
    // With an unknown fate it may have come late, under another producer id only.
    check(&history("U 4 0 0 0 x"), &[], &[]);
    let mut same = history("U 4 0 0 0 x");
    same[5] = "R 6 final 0 1 0 0 aa 7 0 1";
    check(&same, &[Kind::Reorder], &[6, 7]);
}

#[test]
fn a_record_is_stored_behind_those_acknowledged_before_it_was_sent() {
    let history = [
        "S 1 0 0 0 aa",
        "A 2 0 0 0 1 1",
        "S 3 1 0 0 bb",
        "A 4 1 0 0 0 1",
        "R 5 final 0 0 1 0 bb 8 0 0",
        "R 6 final 0 1 0 0 aa 7 0 0",
        "E 7 0 0 2",
    ];
    check(&history, &[Kind::Reorder], &[3, 4, 5]);
}

#[test]
fn an_acknowledged_offset_must_hold_the_record() {
    check(&with(7, &["A 8 0 0 2 3 2"]), &[Kind::Misplaced], &[9, 13]);
}

#[test]
fn a_sequence_has_no_gap() {
    check(
        &with(11, &["R 12 final 0 2 0 2 cc 7 0 5"]),
        &[Kind::Sequence],
        &[8, 13],
    );
    check(
        &with(11, &["R 12 final 0 2 0 2 cc 8 0 1"]),
        &[Kind::Sequence],
        &[13],
    );
    check(&with(11, &["R 12 final 0 2 0 2 cc 8 0 0"]), &[], &[]);
}

#[test]
fn an_offset_keeps_its_record() {
    let history = with(10, &["R 11 final 0 1 0 0 aa 7 0 0"]);
    let violations = judge(&history).violations;
    assert_eq!(violations.of(Kind::Changed), 1);
    assert_eq!(violations.of(Kind::LostAck), 1);
}

#[test]
fn a_reader_goes_from_offset_to_offset() {
    check(
        &with(6, &[GOOD[6], "R 7 0 0 0 0 0 aa 7 0 0"]),
        &[Kind::Backwards],
        &[8, 9],
    );
    check(&with(6, &[GOOD[6], GOOD[6]]), &[Kind::Backwards], &[8, 9]);
    let mut hole = with(10, &[]);
    hole[9] = "R 10 final 0 0 0 0 aa 7 0 0";
    let violations = judge(&hole).violations;
    assert_eq!((violations.of(Kind::Hole), violations.of(Kind::LostAck)), (1, 1));
    let late_start = with(4, &[]);
    check(&late_start, &[Kind::Hole], &[7]);
}

#[test]
fn a_typed_refusal_is_told_apart() {
    let refused = with(10, &["X 11 0 1 2 DAMAGED_RANGE"]);
    check(&refused, &[Kind::Unreadable], &[5, 12]);
    assert!(!judge(&refused).violations.any());
}

#[test]
fn a_history_without_its_final_read_is_not_judged_for_losses() {
    let verdict = judge(&GOOD[..9]);
    assert!(!verdict.violations.any());
    assert_eq!(verdict.unread, vec![0, 1, 2]);
}

#[test]
fn what_torture_never_writes_is_no_history() {
    let refuse = |lines: &[&str]| {
        let mut judge = Judge::new(1, 1, |_| true);
        let mut events = lines.iter().map(|line| Event::parse(line).unwrap());
        assert!(events.any(|event| judge.take(2, &event).is_err()), "{lines:?}");
    };
    refuse(&["S 1 0 0 1 aa"]);
    refuse(&["S 1 1 0 0 aa"]);
    refuse(&["S 1 0 1 0 aa"]);
    refuse(&["A 1 0 0 0 0 1"]);
    refuse(&["S 1 0 0 0 aa", "A 1 0 0 0 0 1", "U 1 0 0 0 x"]);
    refuse(&["X 1 0 1 1 x"]);
    refuse(&["E 1 0 2 1"]);
}

#[test]
fn a_mad_offset_takes_no_memory() {
    let far = "R 12 final 0 18446744073709551614 0 2 cc 7 0 2";
    let violations = judge(&with(11, &[far])).violations;
    assert_eq!((violations.of(Kind::Hole), violations.of(Kind::LostAck)), (1, 1));
}

/// A history as a right broker with crashes would leave it: 3 partitions, 2 producers, 2 consumers.
struct World {
    dice: Dice,
    at: u64,
    events: Vec<Event>,
    /// By partition: producer, number, identity.
    logs: Vec<Vec<(u32, u64, Identity)>>,
    /// By producer and partition.
    sent: [[u64; 3]; 2],
    identities: [[Identity; 3]; 2],
    next_id: i64,
    live: [[usize; 3]; 2],
}

fn digest_of(producer: u32, partition: u32, number: u64) -> u32 {
    Dice::new(u64::from(producer) << 40 | u64::from(partition) << 32 | number).roll() as u32
}

impl World {
    fn draw(seed: u64, steps: u32) -> World {
        let fresh = |id| Identity {
            id,
            epoch: 0,
            sequence: 0,
        };
        let mut world = World {
            dice: Dice::new(seed),
            at: 0,
            events: Vec::new(),
            logs: vec![Vec::new(); 3],
            sent: [[0; 3]; 2],
            identities: [[fresh(0); 3], [fresh(1); 3]],
            next_id: 2,
            live: [[0; 3]; 2],
        };
        for _ in 0..steps {
            match world.dice.below(4) {
                0..2 => world.batch(),
                2 => world.follow(),
                _ => world.mark(),
            }
        }
        for partition in 0..3 {
            world.final_read(partition);
        }
        world
    }

    fn push(&mut self, event: impl FnOnce(u64) -> Event) {
        self.at += 1;
        self.events.push(event(self.at));
    }

    fn mark(&mut self) {
        self.push(|at| Event::Mark {
            at,
            text: "kill".into(),
        });
    }

    /// A batch of one producer: stored and acknowledged, stored and unknown, or not stored and unknown.
    fn batch(&mut self) {
        let producer = self.dice.below(2) as u32;
        let partition = self.dice.below(3) as u32;
        let (p, n) = (producer as usize, partition as usize);
        let count = 1 + self.dice.below(3);
        let fate = self.dice.below(5);
        let first = self.sent[p][n];
        let label = |number| Label {
            producer,
            partition,
            number,
        };
        for number in first..first + count {
            let digest = digest_of(producer, partition, number);
            self.push(|at| Event::Sent {
                at,
                label: label(number),
                digest,
            });
        }
        self.sent[p][n] += count;
        let base = self.logs[n].len() as u64;
        if fate != 0 {
            for number in first..first + count {
                let identity = self.identities[p][n];
                self.logs[n].push((producer, number, identity));
                self.identities[p][n].sequence += 1;
            }
        }
        for (offset, number) in (base..).zip(first..first + count) {
            let label = label(number);
            self.push(|at| match fate {
                0 | 1 => Event::Unknown {
                    at,
                    label,
                    why: "lost".into(),
                },
                _ => Event::Acked {
                    at,
                    label,
                    offset,
                    latency: 1,
                },
            });
        }
        if fate < 2 {
            // The client goes on with a new producer id.
            self.identities[p][n] = Identity {
                id: self.next_id,
                epoch: 0,
                sequence: 0,
            };
            self.next_id += 1;
        }
    }

    fn read(&mut self, reader: Reader, partition: usize, offset: usize) {
        let (producer, number, identity) = self.logs[partition][offset];
        let digest = digest_of(producer, partition as u32, number);
        self.push(|at| Event::Read {
            at,
            reader,
            partition: partition as u32,
            offset: offset as u64,
            found: Found::Ours {
                producer,
                number,
                digest,
                identity,
            },
        });
    }

    fn follow(&mut self) {
        let reader = self.dice.below(2) as u32;
        let partition = self.dice.below(3) as usize;
        let next = self.live[reader as usize][partition];
        let end = self.logs[partition].len().min(next + 4);
        for offset in next..end {
            self.read(Reader::Live(reader), partition, offset);
        }
        self.live[reader as usize][partition] = end.max(next);
    }

    fn final_read(&mut self, partition: usize) {
        let end = self.logs[partition].len();
        for offset in 0..end {
            self.read(Reader::Final, partition, offset);
        }
        self.push(|at| Event::End {
            at,
            partition: partition as u32,
            start: 0,
            end: end as u64,
        });
    }

    /// The final reads of records that were acknowledged.
    fn acked_final_reads(&self) -> Vec<usize> {
        let acked = |event: &Event| match event {
            Event::Acked { label, .. } => Some(*label),
            _ => None,
        };
        let acked: std::collections::HashSet<Label> = self.events.iter().filter_map(acked).collect();
        let wanted = |event: &Event| match *event {
            Event::Read {
                reader: Reader::Final,
                partition,
                found: Found::Ours { producer, number, .. },
                ..
            } => acked.contains(&Label {
                producer,
                partition,
                number,
            }),
            _ => false,
        };
        let all = self.events.iter().enumerate();
        all.filter(|(_, event)| wanted(event)).map(|(at, _)| at).collect()
    }
}

/// Changes the log that the final read sees from line `at` on, as a broker that lies would. Returns what must be caught.
fn spoil(events: &mut Vec<Event>, at: usize, how: u32) -> &'static [Kind] {
    let shift = |events: &mut Vec<Event>, from: usize, by: i64| {
        let Event::Read { partition, .. } = events[at] else {
            panic!("a read was chosen")
        };
        for event in &mut events[from..] {
            match event {
                Event::Read {
                    partition: p, offset, ..
                } if *p == partition => {
                    *offset = offset.checked_add_signed(by).unwrap();
                }
                Event::End {
                    partition: p, end, ..
                } if *p == partition => {
                    *end = end.checked_add_signed(by).unwrap();
                }
                _ => {}
            }
        }
    };
    match how {
        // The record is missing, the rest moves up.
        0 => {
            shift(events, at + 1, -1);
            events.remove(at);
            &[Kind::LostAck]
        }
        // It is there twice.
        1 => {
            let copy = events[at].clone();
            events.insert(at + 1, copy);
            shift(events, at + 1, 1);
            &[Kind::Duplicate]
        }
        // Another record is in front of it.
        2 => {
            let mut phantom = events[at].clone();
            if let Event::Read { found, .. } = &mut phantom {
                *found = Found::Foreign {
                    why: Foreign::Format,
                    digest: 1,
                    bytes: 3,
                };
            }
            shift(events, at, 1);
            events.insert(at, phantom);
            &[Kind::Phantom, Kind::Changed]
        }
        // Its bytes differ.
        3 => {
            if let Event::Read {
                found: Found::Ours { digest, .. },
                ..
            } = &mut events[at]
            {
                *digest ^= 1;
            }
            &[Kind::Corrupt]
        }
        // It is left out, the rest stays.
        4 => {
            events.remove(at);
            &[Kind::LostAck]
        }
        // It is read twice.
        5 => {
            let copy = events[at].clone();
            events.insert(at + 1, copy);
            &[Kind::Backwards]
        }
        // The log ends before it.
        _ => {
            let Event::Read {
                partition, offset, ..
            } = events[at]
            else {
                panic!("a read was chosen")
            };
            events.retain(|event| {
                !matches!(event, Event::Read { reader: Reader::Final, partition: p, offset: o, .. }
                    if *p == partition && *o >= offset)
            });
            for event in events {
                if let Event::End {
                    partition: p, end, ..
                } = event
                    && *p == partition
                {
                    *end = offset;
                }
            }
            &[Kind::LostAck]
        }
    }
}

proptest! {
    #[test]
    fn valid_histories_pass(seed: u64, steps in 0u32..80) {
        let world = World::draw(seed, steps);
        let verdict = verdict(&world.events, 1);
        prop_assert_eq!(verdict.violations.iter().count(), 0, "{:?}", verdict.violations);
        prop_assert!(verdict.unread.is_empty());
    }

    #[test]
    fn every_mutation_is_caught(seed: u64, steps in 20u32..80, pick: prop::sample::Index, how in 0u32..7) {
        let world = World::draw(seed, steps);
        let candidates = world.acked_final_reads();
        prop_assume!(!candidates.is_empty());
        let mut events = world.events;
        let kinds = spoil(&mut events, *pick.get(&candidates), how);
        let verdict = verdict(&events, 1);
        let found = kinds.iter().any(|kind| verdict.violations.of(*kind) > 0);
        prop_assert!(found, "mutation {}: {:?}", how, verdict.violations);
        for (_, violation) in verdict.violations.iter() {
            prop_assert!((1..=3).contains(&violation.lines.len()));
            prop_assert!(violation.lines.iter().all(|line| (2..events.len() as u64 + 2).contains(line)));
        }
    }

    #[test]
    fn partitions_can_be_judged_one_by_one(seed: u64, pick: prop::sample::Index, how in 0u32..7) {
        let world = World::draw(seed, 60);
        let candidates = world.acked_final_reads();
        prop_assume!(!candidates.is_empty());
        let mut events = world.events;
        spoil(&mut events, *pick.get(&candidates), how);
        prop_assert_eq!(verdict(&events, 1), verdict(&events, 3));
    }
}
