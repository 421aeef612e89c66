//! The clients of a modelled host: producers, replicas that catch up, and consumers.

use std::collections::VecDeque;

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::store::{AppendRequest, ReadRequest, StoreEvent};
use ringfence_engine::types::{Offset, PartitionId, TopicId};

use super::drive::BACKLOG;
use super::host::{EPOCH, Host};
use crate::batches::batch;
use crate::subject::Outcome;

pub(super) const RECORD_BYTES: usize = 1000;
/// Kafka's default `max.partition.fetch.bytes`.
const FETCH_BYTES: usize = 1 << 20;

/// A broker stops reading from a connection whose batches are not accepted.
const MAX_UNACCEPTED_BYTES: u64 = 8 << 20;

pub(super) trait Load {
    /// Sends what is due. Returns when it sends again, if nothing is answered before.
    fn send(&mut self, host: &mut Host) -> u64;

    fn on_event(&mut self, now: u64, event: &StoreEvent) -> Outcome<()>;
}

/// Runs the loads until the next event, or `until`.
pub(super) fn step(host: &mut Host, loads: &mut [&mut dyn Load], until: u64) -> Outcome<()> {
    let due = loads.iter_mut().map(|load| load.send(host)).fold(until, u64::min);
    for event in host.step(due)? {
        loads
            .iter_mut()
            .try_for_each(|load| load.on_event(host.now(), &event))?;
    }
    Ok(())
}

pub(super) fn run_for(host: &mut Host, loads: &mut [&mut dyn Load], nanos: u64) -> Outcome<()> {
    let until = host.now() + nanos;
    while host.now() < until {
        step(host, loads, until)?;
    }
    Ok(())
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Pace {
    /// Each acknowledgement sends the next batch.
    InFlight(u64),
    /// A batch after so many nanoseconds on average, whatever is acknowledged.
    Every(u64),
}

/// Sends batches to the partitions of a topic in turn.
pub(super) struct Writer {
    topic: TopicId,
    batch: BufSlice,
    pace: Pace,
    is_awaited: bool,
    due: u64,
    sent: u64,
    accepted: u64,
    /// By partition, the batches that are not yet durable: when each was sent, and its end once it is accepted.
    waiting: Vec<VecDeque<(u64, Option<Offset>)>>,
    /// Of all acknowledged batches.
    latencies: Vec<u64>,
}

impl Writer {
    pub(super) fn producer(
        host: &mut Host,
        topic: TopicId,
        partitions: u32,
        batch_bytes: usize,
        pace: Pace,
    ) -> Writer {
        host.create(topic, partitions);
        Writer {
            topic,
            batch: batch(batch_bytes, RECORD_BYTES, 0),
            pace,
            is_awaited: true,
            due: host.now(),
            sent: 0,
            accepted: 0,
            waiting: vec![VecDeque::new(); partitions as usize],
            latencies: Vec::new(),
        }
    }

    /// No producer waits for its batches.
    pub(super) fn catching_up(self) -> Writer {
        Writer {
            is_awaited: false,
            ..self
        }
    }

    fn batch_bytes(&self) -> u64 {
        self.batch.len() as u64
    }

    pub(super) fn latencies(&self) -> &[u64] {
        &self.latencies
    }

    /// The acknowledged ones.
    pub(super) fn bytes(&self) -> u64 {
        self.latencies.len() as u64 * self.batch_bytes()
    }

    fn may_send(&self) -> bool {
        (self.sent - self.accepted) * self.batch_bytes() < MAX_UNACCEPTED_BYTES
    }

    fn append(&mut self, host: &mut Host) {
        let index = (self.sent % self.waiting.len() as u64) as u32;
        let request = AppendRequest {
            token: self.sent,
            partition: PartitionId {
                topic: self.topic,
                index,
            },
            epoch: EPOCH,
            batch: self.batch.clone(),
            begins_anywhere: false,
            is_awaited: self.is_awaited,
        };
        self.waiting[index as usize].push_back((host.now(), None));
        host.call(request.partition, |store, now, out| {
            store.append(now, request, out);
        });
        self.sent += 1;
    }
}

impl Load for Writer {
    fn send(&mut self, host: &mut Host) -> u64 {
        match self.pace {
            Pace::InFlight(batches) => {
                while self.sent < self.latencies.len() as u64 + batches && self.may_send() {
                    self.append(host);
                }
                u64::MAX
            }
            Pace::Every(nanos) => {
                while self.due <= host.now() && self.may_send() {
                    self.append(host);
                    // Uneven gaps, so that the batches do not keep step with the other work.
                    self.due += nanos / 2 + nanos * (self.sent * 618 % 1001) / 1000;
                }
                if self.may_send() { self.due } else { u64::MAX }
            }
        }
    }

    fn on_event(&mut self, now: u64, event: &StoreEvent) -> Outcome<()> {
        match event {
            StoreEvent::Appended {
                partition, result, ..
            } if partition.topic == self.topic => {
                let appended = result.as_ref().map_err(ToString::to_string)?;
                self.accepted += 1;
                let waiting = &mut self.waiting[partition.index as usize];
                let accepted = waiting.partition_point(|(_, end)| end.is_some());
                waiting[accepted].1 = Some(appended.end);
            }
            StoreEvent::Durable { partition, end } if partition.topic == self.topic => {
                let waiting = &mut self.waiting[partition.index as usize];
                let count = waiting.partition_point(|(_, own)| own.is_some_and(|own| own <= *end));
                self.latencies
                    .extend(waiting.drain(..count).map(|(sent, _)| now - sent));
            }
            _ => {}
        }
        Ok(())
    }
}

/// Consumers that each read one partition of the backlog, again and again.
pub(super) struct Readers {
    /// Tells their reads from those of earlier ones.
    token: u64,
    end: Offset,
    /// The partitions that wait for no read, each with its next offset.
    ready: Vec<(u32, Offset)>,
    bytes: u64,
}

impl Readers {
    pub(super) fn new(host: &Host, count: u32, end: Offset) -> Readers {
        Readers {
            token: host.now(),
            end,
            ready: (0..count).map(|index| (index, Offset(0))).collect(),
            bytes: 0,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Load for Readers {
    fn send(&mut self, host: &mut Host) -> u64 {
        for (index, next) in self.ready.drain(..) {
            let request = ReadRequest {
                token: self.token,
                partition: PartitionId {
                    topic: BACKLOG,
                    index,
                },
                offset: if next < self.end { next } else { Offset(0) },
                limit: self.end,
                max_bytes: FETCH_BYTES,
            };
            host.call(request.partition, |store, now, out| store.read(now, request, out));
        }
        u64::MAX
    }

    fn on_event(&mut self, _: u64, event: &StoreEvent) -> Outcome<()> {
        if let StoreEvent::Read {
            token,
            partition,
            result,
        } = event
            && *token == self.token
        {
            let read = result.as_ref().map_err(ToString::to_string)?;
            self.bytes += read.batches.iter().map(|it| it.len() as u64).sum::<u64>();
            self.ready.push((partition.index, read.next));
        }
        Ok(())
    }
}
