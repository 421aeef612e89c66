//! Tells whether the kernel has replaced a page by zeros, without reading all of it.

use crate::canary::Canary;

/// The position of a byte in a page that is not zero, if there is one.
///
/// It is the first byte only if there is no other. That byte is written back to keep the page from being reclaimed, and so
/// may land in a page of zeros that has just replaced it.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::io) struct Witness(Option<u16>);

impl Witness {
    pub(in crate::io) fn of(page: &[u8]) -> Witness {
        const STEP: usize = 64;
        let zeros = page[1..]
            .as_chunks::<STEP>()
            .0
            .iter()
            .take_while(|it| **it == [0; STEP]);
        let mut candidates = (1 + zeros.count() * STEP..page.len()).chain([0]);
        let at = candidates.find(|at| page[*at] != 0);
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
        for (first, other) in [0, 9]
            .into_iter()
            .flat_map(|it| (0..4096).map(move |at| (it, at)))
        {
            let (mut page, mut reclaimed) = ([0; 4096], [0; 4096]);
            page[other] = 7;
            page[0] = first;
            let witness = Witness::of(&page);
            assert!(witness.confirms(&page));
            assert_eq!(witness.confirms(&reclaimed), reclaimed == page);
            reclaimed[0] = first;
            assert_eq!(witness.confirms(&reclaimed), reclaimed == page);
        }
    }
}
