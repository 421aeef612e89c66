//! Tells whether the kernel has replaced a page by zeros, without reading all of it.

use crate::canary::Canary;

/// The position of a byte in a page that is not zero, if there is one.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::io) struct Witness(Option<u16>);

impl Witness {
    pub(in crate::io) fn of(page: &[u8]) -> Witness {
        const STEP: usize = 64;
        let zeros = page
            .as_chunks::<STEP>()
            .0
            .iter()
            .take_while(|it| **it == [0; STEP]);
        let at = (zeros.count() * STEP..page.len()).find(|at| page[*at] != 0);
        Witness(at.map(|at| u16::try_from(at).expect("a page has at most 64 KiB")))
    }

    /// Whether `page` has the bytes that it had.
    pub(in crate::io) fn confirms(self, page: &[u8]) -> bool {
        self.0.is_none_or(|at| page[usize::from(at)] != 0) || Canary::CacheIsTrusted.is_on()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reclaimed_page_passes_only_if_it_is_the_same() {
        let reclaimed = [0; 4096];
        assert!(Witness::of(&reclaimed).confirms(&reclaimed));
        for at in 0..4096 {
            let mut page = reclaimed;
            page[at] = 7;
            let witness = Witness::of(&page);
            assert!(witness.confirms(&page) && !witness.confirms(&reclaimed));
        }
    }
}
