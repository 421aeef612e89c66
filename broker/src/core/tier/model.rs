//! Explores every interleaving of three leaders' operations on one register. A leader can pause before each, which also stands for a
//! request that takes effect after its leader has crashed.

use std::collections::HashSet;

use super::Op;
use super::memory::MemoryBucket;
use super::register::{Progress, Register, decode};

/// The epoch of each write so far.
type History = Vec<usize>;

#[derive(Debug, Clone)]
struct Leader {
    register: Register<History>,
    next: Option<Op>,
    writes_left: u8,
    confirmed: History,
}

#[derive(Debug, Clone)]
struct World {
    bucket: MemoryBucket,
    leaders: [Leader; 3],
    garbage: Vec<String>,
}

impl World {
    fn step(mut self, epoch: usize) -> Option<World> {
        let leader = &mut self.leaders[epoch];
        let history = match self
            .bucket
            .apply(&leader.next.take()?)
            .and_then(|reply| leader.register.on_reply(reply))
        {
            Ok(Progress::Next(op)) => {
                leader.next = Some(op);
                None
            }
            Err(_) => {
                leader.next = Some(leader.register.load()).filter(|_| leader.writes_left > 0);
                None
            }
            Ok(Progress::Loaded(found)) => {
                Some(found.unwrap_or_default()).filter(|it| it.last() <= Some(&epoch))
            }
            Ok(Progress::Confirmed(history, obsolete)) => {
                (leader.confirmed, self.garbage) = (history.clone(), obsolete);
                Some(history)
            }
        };
        if let Some(history) = history.filter(|_| leader.writes_left > 0) {
            leader.writes_left -= 1;
            leader.next = Some(leader.register.write([history, vec![epoch]].concat()));
        }
        Some(self)
    }

    fn collect_garbage(mut self) -> Option<World> {
        self.bucket.apply(&Op::Delete(vec![self.garbage.pop()?])).unwrap();
        Some(self)
    }

    fn has_lost_a_write(&self) -> bool {
        let latest: History = self
            .bucket
            .keys("m")
            .last()
            .map(|key| decode(key, self.bucket.get(key).unwrap()).unwrap())
            .unwrap_or_default();
        !latest.is_sorted() || self.leaders.iter().any(|it| !latest.starts_with(&it.confirmed))
    }
}

/// The number of states, unless one has lost a confirmed write.
fn explore() -> Option<usize> {
    let leaders = [2, 5, 1].map(|writes_left| {
        let mut register = Register::new("m".to_owned());
        Leader {
            next: Some(register.load()),
            register,
            writes_left,
            confirmed: History::new(),
        }
    });
    let (mut seen, mut open) = (
        HashSet::new(),
        vec![World {
            bucket: MemoryBucket::default(),
            leaders,
            garbage: Vec::new(),
        }],
    );
    while let Some(world) = open.pop() {
        if world.has_lost_a_write() {
            return None;
        }
        let next = (0..3)
            .filter_map(|epoch| world.clone().step(epoch))
            .chain(world.clone().collect_garbage());
        open.extend(next.filter(|it| seen.insert(format!("{it:?}"))));
    }
    Some(seen.len())
}

#[test]
fn no_interleaving_loses_a_confirmed_write() {
    assert!(explore() > Some(1_000));
}

#[cfg(feature = "canary")]
#[test]
fn without_the_listing_one_does() {
    use crate::canary::Mutant;
    Mutant::set(Some(Mutant::ManifestSkipsListing));
    assert_eq!(explore(), None);
    Mutant::set(None);
}
