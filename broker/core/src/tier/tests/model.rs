//! Explores every interleaving of three leaders' operations on one register. A leader can pause before each, which also stands for a
//! request that takes effect after its leader has crashed.

use std::collections::HashSet;

use crate::tier::Op;
use crate::tier::memory::MemoryBucket;
use crate::tier::register::{Progress, Register, decode, key};

/// The epoch of each write so far.
type History = Vec<usize>;

#[derive(Debug, Clone)]
struct Leader {
    register: Register<History>,
    next: Option<Op>,
    writes_left: u8,
    confirmed: History,
    /// The length of the history that it had heard of when its load began.
    remembered: usize,
}

#[derive(Debug, Clone)]
struct World {
    bucket: MemoryBucket,
    leaders: [Leader; 3],
    garbage: Vec<u64>,
    /// Whether leaders compare the bucket with what they remember.
    remembers: bool,
    /// The bucket that the last leader sees in the place of the right one.
    copy: Option<MemoryBucket>,
    is_damage_seen: bool,
}

impl World {
    fn step(mut self, epoch: usize) -> Option<World> {
        let known = self.leaders.iter().map(|it| it.confirmed.len()).max()?;
        let leader = &mut self.leaders[epoch];
        if self.remembers && matches!(&leader.next, Some(Op::List { after, .. }) if after.is_empty()) {
            leader.remembered = known;
        }
        // A copy that lacks nothing cannot be told from its original. Followers guard against that.
        if epoch == 2 && self.copy.is_some() && known == 0 {
            return None;
        }
        let bucket = self
            .copy
            .as_mut()
            .filter(|_| epoch == 2)
            .unwrap_or(&mut self.bucket);
        let history = match bucket
            .apply(&leader.next.take()?)
            .and_then(|reply| leader.register.on_reply(reply))
        {
            Ok(Progress::Next(op)) => {
                leader.next = Some(op);
                None
            }
            Err(_) => {
                leader.next = (leader.writes_left > 0).then(|| leader.register.load());
                None
            }
            Ok(Progress::Loaded(found)) => {
                // Replicas drop records by a version that they have only loaded.
                let found = found.unwrap_or_default();
                let is_whole = found.len() >= leader.remembered || !self.remembers;
                self.is_damage_seen |= !is_whole;
                if is_whole && found.len() >= leader.confirmed.len() {
                    leader.confirmed = found.clone();
                }
                Some(found).filter(|it| is_whole && it.last() <= Some(&epoch))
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
        self.bucket
            .apply(&Op::Delete(vec![key("m", self.garbage.pop()?)]))
            .unwrap();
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
fn explore(writes: [u8; 3], copy: Option<MemoryBucket>, remembers: bool) -> Option<usize> {
    let leaders = writes.map(|writes_left| {
        let mut register = Register::new("m".to_owned());
        Leader {
            next: Some(register.load()),
            register,
            writes_left,
            confirmed: History::new(),
            remembered: 0,
        }
    });
    let (mut seen, mut open) = (
        HashSet::new(),
        vec![World {
            bucket: MemoryBucket::default(),
            leaders,
            garbage: Vec::new(),
            remembers,
            copy,
            is_damage_seen: false,
        }],
    );
    while let Some(world) = open.pop() {
        if world.has_lost_a_write() {
            return None;
        }
        assert!(world.copy.is_some() || !world.is_damage_seen, "a false alarm");
        let next = (0..3)
            .filter_map(|epoch| world.clone().step(epoch))
            .chain(world.clone().collect_garbage());
        open.extend(next.filter(|it| seen.insert(format!("{it:?}"))));
    }
    Some(seen.len())
}

#[test]
fn no_interleaving_loses_a_confirmed_write() {
    assert!(explore([2, 5, 1], None, false) > Some(1_000));
}

#[test]
fn a_remembered_end_exposes_a_stale_bucket_and_no_other() {
    assert!(explore([1, 2, 1], None, true) > Some(100));
    assert!(explore([1, 2, 1], Some(MemoryBucket::default()), true) > Some(100));
    assert_eq!(explore([1, 2, 1], Some(MemoryBucket::default()), false), None);
}

#[cfg(feature = "canary")]
#[test]
fn without_the_listing_one_does() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::ManifestSkipsListing));
    assert_eq!(explore([2, 5, 1], None, false), None);
    Canary::set(None);
}

/// Explores the starts of a broker and of a copy of its disk, and every interleaving of their looks at the claim with their writes.
mod claims {
    use super::HashSet;
    use crate::metadata::directory::Directory;
    use crate::tier::claim::{Claim, Claimant, Permission, Site, Version};

    const STARTS: usize = 3;

    #[derive(Debug, Clone, Default)]
    struct Broker {
        site: Site,
        fingerprint: u64,
        incarnations: Vec<u64>,
        starts: usize,
        held: Option<Version>,
        /// A version on its way to the bucket, and whether it is a renewal.
        write: Option<(u64, Claim, bool)>,
        has_recorded_its_loss: bool,
    }

    #[derive(Debug, Clone, Default)]
    struct World {
        claim: Option<(u64, Claim)>,
        /// The original first.
        brokers: Vec<Broker>,
    }

    impl World {
        fn permission(&self, at: usize) -> Option<Permission> {
            let broker = self.brokers.get(at).filter(|it| it.starts > 0)?;
            let directory = Directory {
                fingerprint: broker.fingerprint,
                ..Directory::default()
            };
            let claimant = Claimant::new(
                ringfence_protocol::native::NodeId(1),
                broker.incarnations.clone(),
                directory,
                broker.site.clone(),
            );
            Some(claimant.permission(self.claim.as_ref(), broker.held, &|| true))
        }

        fn start(mut self, at: usize) -> Option<World> {
            let broker = self.brokers.get_mut(at).filter(|it| it.starts < STARTS)?;
            (broker.starts, broker.held, broker.write) = (broker.starts + 1, None, None);
            broker.incarnations.push((10 * at + broker.starts) as u64);
            Some(self)
        }

        fn copy(mut self, site: &Site, fingerprint: u64) -> Option<World> {
            (self.brokers.len() == 1 && self.claim.is_some()).then_some(())?;
            self.brokers.push(Broker {
                site: site.clone(),
                fingerprint,
                incarnations: self.brokers[0].incarnations.clone(),
                ..Broker::default()
            });
            Some(self)
        }

        fn load(mut self, at: usize) -> Option<World> {
            let number = self.claim.as_ref().map_or(0, |it| it.0) + 1;
            self.brokers[at].write = match self.permission(at)? {
                Permission::Renews { next, .. } => Some((number, next, true)),
                Permission::Displaced(note) => Some((number, note?, false)),
                Permission::Holds => return None,
            };
            Some(self)
        }

        fn write(mut self, at: usize) -> Option<World> {
            let broker = self.brokers.get_mut(at)?;
            let (number, claim, is_renewal) = broker.write.take()?;
            if self.claim.as_ref().is_none_or(|it| it.0 < number) {
                broker.has_recorded_its_loss |= !is_renewal;
                if is_renewal {
                    broker.held = Some(claim.version(number));
                }
                self.claim = Some((number, claim));
            }
            Some(self)
        }

        fn may_change(&self, at: usize) -> bool {
            matches!(
                self.permission(at),
                Some(Permission::Holds | Permission::Renews { .. })
            )
        }
    }

    /// Returns the number of states.
    fn explore(site: &Site, fingerprint: u64, check: impl Fn(&World)) -> usize {
        let first = World {
            claim: None,
            brokers: vec![Broker::default()],
        };
        let (mut seen, mut open) = (HashSet::new(), vec![first]);
        while let Some(world) = open.pop() {
            check(&world);
            let steps = [World::start, World::load, World::write];
            let next = (0..world.brokers.len())
                .flat_map(|at| steps.map(|step| step(world.clone(), at)))
                .chain([world.clone().copy(site, fingerprint)]);
            open.extend(next.flatten().filter(|it| seen.insert(format!("{it:?}"))));
        }
        seen.len()
    }

    #[test]
    fn a_copy_that_runs_elsewhere_never_holds_the_bucket() {
        let elsewhere = Site {
            address: "elsewhere".to_owned(),
            ..Site::default()
        };
        for fingerprint in [0, 1] {
            let states = explore(&elsewhere, fingerprint, |world| {
                assert!(
                    !world.may_change(1) && world.may_change(0) == (world.brokers[0].starts > 0),
                    "{world:?}"
                );
            });
            assert!(states > 100);
        }
    }

    #[test]
    fn of_two_twins_one_holds_the_bucket_and_a_loser_stays_out() {
        for fingerprint in [0, 1] {
            let states = explore(&Site::default(), fingerprint, |world| {
                let has_held = |at: &usize| world.brokers[*at].held.is_some();
                let all = || 0..world.brokers.len();
                assert!(
                    all().filter(has_held).filter(|at| world.may_change(*at)).count() < 2,
                    "{world:?}"
                );
                assert!(
                    all().all(|at| !world.brokers[at].has_recorded_its_loss || !world.may_change(at)),
                    "{world:?}"
                );
                assert!(
                    all().any(|at| world.may_change(at) || world.brokers[at].starts == 0),
                    "{world:?}"
                );
            });
            assert!(states > 1_000);
        }
    }
}
