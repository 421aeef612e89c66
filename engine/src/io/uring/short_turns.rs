//! Lets light producers overtake backlog readers.
//!
//! A journal write or an acknowledgement is submitted when its turn ends. A *short turn* ends before the copies and checksums of
//! disk reads, and starts no large sends. Two never follow each other, so readers do not starve.

use std::collections::VecDeque;

use super::{Cqe, Kind};

/// With more requests and writes, or larger ones, short turns would cut the readers' share of the CPU.
const MAX_COMPLETIONS: usize = 8;
const MAX_BYTES: i32 = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct ShortTurns {
    was_last: bool,
}

impl ShortTurns {
    /// Whether the last turn was a short one.
    pub(super) fn was_last(&self) -> bool {
        self.was_last
    }

    /// Returns how many completions wait for the next turn, and moves them to the back. `is_read` classifies those of the disk.
    #[inline]
    pub(super) fn plan(&mut self, cqes: &mut VecDeque<Cqe>, is_read: impl Fn(&Cqe) -> bool) -> usize {
        if std::mem::take(&mut self.was_last) || cqes.len() < 2 {
            return 0;
        }
        let is_read = |cqe: &Cqe| cqe.tag.kind == Kind::Disk && is_read(cqe);
        let reads = cqes.iter().filter(|cqe| is_read(cqe)).count();
        let urgent = || {
            cqes.iter()
                .filter(|cqe| matches!(cqe.tag.kind, Kind::Receive | Kind::Disk) && !is_read(cqe))
        };
        self.was_last = reads > 0
            && (1..=MAX_COMPLETIONS).contains(&urgent().count())
            && urgent().all(|cqe| cqe.result <= MAX_BYTES);
        if !self.was_last {
            return 0;
        }
        // Stable, because a connection's completions must keep their order.
        cqes.make_contiguous().sort_by_key(is_read);
        reads
    }
}

#[cfg(test)]
mod tests {
    use super::super::Tag;
    use super::*;

    const READ: (Kind, i32) = (Kind::Disk, 1 << 18);

    /// The results of the completions that the turn dispatches.
    fn turn(turns: &mut ShortTurns, ready: &[(Kind, i32)]) -> Vec<i32> {
        let cqe = |&(kind, result)| Cqe {
            tag: Tag::single(kind),
            result,
            more: false,
            buffer: None,
        };
        let mut cqes = VecDeque::from_iter(ready.iter().map(cqe));
        let postponed = turns.plan(&mut cqes, |cqe| cqe.result == READ.1);
        cqes.iter()
            .take(ready.len() - postponed)
            .map(|cqe| cqe.result)
            .collect()
    }

    #[test]
    fn reads_wait_for_light_work_but_not_twice() {
        let ready = [
            READ,
            (Kind::Receive, 2),
            READ,
            (Kind::Receive, 1),
            (Kind::Disk, 4096),
        ];
        let turns = &mut ShortTurns::default();
        assert_eq!(turn(turns, &ready), [2, 1, 4096]);
        assert_eq!(turn(turns, &ready), ready.map(|(_, result)| result));
    }

    #[test]
    fn reads_wait_neither_for_heavy_work_nor_for_sends() {
        for others in [
            &[(Kind::Receive, 1 << 16)][..],
            &[(Kind::Receive, 1); 9],
            &[(Kind::Send, 1)],
        ] {
            let ready = [&[READ], others].concat();
            assert_eq!(turn(&mut ShortTurns::default(), &ready).len(), ready.len());
        }
    }
}
