//! The topic lists of finished Produce and Fetch messages. The next message is built in their memory.

use super::records::{FetchTopic, TopicAppended, TopicFetched, TopicProduced};

/// The memory of one spare list, and of all that have its type.
const MAX_LIST_BYTES: usize = 48 << 10;
const MAX_POOL_BYTES: usize = 128 << 10;
/// The spare memory that a waiting request may hold for each of its partitions, and once more for itself.
const MAX_BYTES_PER_PARTITION: usize = 512;
/// No topic has a longer name.
const MAX_NAME_BYTES: usize = 256;

#[derive(Debug, Default)]
pub struct Spares {
    pub produce_requests: Pool<TopicProduced>,
    pub produce_responses: Pool<TopicAppended>,
    pub fetch_requests: Pool<FetchTopic>,
    pub fetch_responses: Pool<TopicFetched>,
}

pub trait Reusable {
    /// Drops all records and results, and returns the bytes that stay allocated.
    fn release(&mut self) -> usize;
}

#[derive(Debug, Default)]
pub struct Pool<T> {
    /// Each with its bytes.
    lists: Vec<(Vec<T>, usize)>,
    bytes: usize,
}

impl<T: Reusable> Pool<T> {
    /// A list with any number of stale topics, which the caller must overwrite.
    #[inline]
    pub(crate) fn take(&mut self) -> Vec<T> {
        let (list, bytes) = self.lists.pop().unwrap_or_default();
        self.bytes -= bytes;
        list
    }

    /// Like [`Self::take`], for a request that keeps the list while it waits. No budget counts spare memory, so a small
    /// request must not get the list of a large one.
    #[inline]
    pub fn take_for(&mut self, partitions: usize) -> Vec<T> {
        let (list, bytes) = self.lists.pop().unwrap_or_default();
        self.bytes -= bytes;
        if bytes <= (partitions + 1) * MAX_BYTES_PER_PARTITION { list } else { Vec::new() }
    }

    pub fn give(&mut self, mut list: Vec<T>) {
        let bytes = allocated(&list) + list.iter_mut().map(T::release).sum::<usize>();
        if (1..=MAX_LIST_BYTES).contains(&bytes) && self.bytes + bytes <= MAX_POOL_BYTES {
            self.bytes += bytes;
            self.lists.push((list, bytes));
        }
    }
}

fn allocated<T>(list: &Vec<T>) -> usize {
    list.capacity() * size_of::<T>()
}

/// The name of a request's topic moves to the response, where it waits too.
#[inline]
fn release_name(name: &mut String) -> usize {
    if name.capacity() > MAX_NAME_BYTES {
        *name = String::new();
    }
    name.capacity()
}

impl Reusable for TopicProduced {
    fn release(&mut self) -> usize {
        let mut bytes = release_name(&mut self.name) + allocated(&self.partitions);
        for part in &mut self.partitions {
            part.records.0.clear();
            bytes += allocated(&part.records.0);
        }
        bytes
    }
}

impl Reusable for FetchTopic {
    fn release(&mut self) -> usize {
        release_name(&mut self.name) + allocated(&self.partitions)
    }
}

impl Reusable for TopicAppended {
    fn release(&mut self) -> usize {
        self.partitions.clear();
        self.name.capacity() + allocated(&self.partitions)
    }
}

impl Reusable for TopicFetched {
    fn release(&mut self) -> usize {
        self.partitions.clear();
        self.name.capacity() + allocated(&self.partitions)
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::io::buf::BufSlice;

    use super::*;
    use crate::kafka::tests::{Source, sample_frame};
    use crate::kafka::{Api, Request, decode_request, decode_reusing};

    #[test]
    fn nothing_of_an_earlier_request_shows_in_the_next() {
        let mut spares = Spares::default();
        for (api, seed) in [Api::Produce, Api::Fetch].into_iter().cycle().zip(0i16..400) {
            let (first, last) = api.versions();
            let version = first + seed / 2 * 11 % (last - first + 1);
            let frame = BufSlice::copy_of(&sample_frame(
                api,
                version,
                &mut Source::new(seed.unsigned_abs().into()),
            ));
            let reused = decode_reusing(&frame, &mut spares, usize::MAX).unwrap();
            assert_eq!(
                format!("{reused:?}"),
                format!("{:?}", decode_request(&frame).unwrap())
            );
            match reused.body {
                Request::Produce(request) => spares.produce_requests.give(request.topics),
                Request::Fetch(request) => spares.fetch_requests.give(request.topics),
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn a_small_request_does_not_inherit_the_memory_of_a_large_one() {
        let mut spares = Spares::default();
        for (before, now, is_reused) in [(1, 1, true), (100, 100, true), (100, 60, true), (100, 1, false)] {
            let mut list = Vec::new();
            list.resize_with(1, TopicFetched::default);
            list[0].partitions.reserve_exact(before);
            spares.fetch_responses.give(list);
            assert_eq!(spares.fetch_responses.take_for(now).len(), usize::from(is_reused));
        }
        let name = "n".repeat(30_000);
        spares.fetch_requests.give(vec![FetchTopic {
            name,
            ..FetchTopic::default()
        }]);
        assert_eq!(spares.fetch_requests.take()[0].name.capacity(), 0);
    }

    #[test]
    fn a_pool_keeps_little_memory() {
        for (name_bytes, kept) in [(MAX_LIST_BYTES, 0), (MAX_POOL_BYTES / 4, 3)] {
            let mut pool = Pool::default();
            for _ in 0..10 {
                let name = String::with_capacity(name_bytes);
                pool.give(vec![TopicFetched {
                    name,
                    ..TopicFetched::default()
                }]);
            }
            assert_eq!((0..10).filter(|_| !pool.take().is_empty()).count(), kept);
        }
    }
}
