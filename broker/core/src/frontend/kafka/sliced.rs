//! Responses that list many topics. They are built over several turns, so that other clients are served in between.

use std::fmt;

use ringfence_protocol::kafka::wire::{EncodedList, Field, Shape, WithList};

use super::handler::Handler;
use crate::limits::tuning::Threshold;

pub(super) trait SlicedResponse {
    /// The estimated size of what is left.
    fn bytes(&self) -> usize;

    /// Returns the response after the last slice.
    fn advance(&mut self, handler: &Handler<'_>, shape: Shape) -> Option<Box<dyn Field>>;

    /// Builds it at once instead.
    fn whole(&mut self, handler: &Handler<'_>) -> Box<dyn Field>;
}

impl fmt::Debug for dyn SlicedResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SlicedResponse").finish_non_exhaustive()
    }
}

struct Slices<I, D, R> {
    items: std::vec::IntoIter<(I, usize)>,
    encoded: EncodedList,
    describe: D,
    respond: R,
}

impl<I, T: Field, B: Field + 'static, D, R> SlicedResponse for Slices<I, D, R>
where
    D: FnMut(&Handler<'_>, I) -> T,
    R: Fn(&Handler<'_>, Vec<T>) -> B,
{
    fn bytes(&self) -> usize {
        self.items.as_slice().iter().map(|(_, bytes)| bytes).sum()
    }

    fn advance(&mut self, handler: &Handler<'_>, shape: Shape) -> Option<Box<dyn Field>> {
        let (mut total, limit) = (0, handler.metadata.tuning().limit(Threshold::ResponseBytes));
        let slice = std::iter::from_fn(|| {
            let (item, bytes) = (total < limit).then(|| self.items.next())??;
            total += bytes;
            Some((self.describe)(handler, item))
        });
        self.encoded.extend(shape, slice);
        let list = (self.items.len() == 0).then(|| Box::new(std::mem::take(&mut self.encoded)))?;
        Some(Box::new(WithList(
            (self.respond)(handler, Vec::new()),
            Some(list),
        )))
    }

    fn whole(&mut self, handler: &Handler<'_>) -> Box<dyn Field> {
        let items = self
            .items
            .by_ref()
            .map(|(item, _)| (self.describe)(handler, item))
            .collect();
        Box::new((self.respond)(handler, items))
    }
}

/// `items` come with the estimated bytes of their descriptions. `respond` only wraps the list, which may be a stand-in.
pub(super) fn response<I: 'static, T: Field, B: Field + 'static>(
    items: Vec<(I, usize)>,
    describe: impl FnMut(&Handler<'_>, I) -> T + 'static,
    respond: impl Fn(&Handler<'_>, Vec<T>) -> B + 'static,
) -> Box<dyn SlicedResponse> {
    Box::new(Slices {
        items: items.into_iter(),
        encoded: EncodedList::default(),
        describe,
        respond,
    })
}
