//! One connection that keeps several partitions under full load: every writer always has its window of batches in flight.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;

use ringfence_engine::io::sim::Rng;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{Api, Response};

use crate::native::Native;
use crate::writer::Writer;

/// Why a stream ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The broker refused a batch; the first refusal. All other batches of the stream were answered after it.
    Refused(WireError),
    /// The connection is gone, or never came to be.
    Gone,
}

/// Rings when so many batches were acknowledged, and when a stream ends before that.
#[derive(Debug)]
pub struct Trigger {
    acknowledged: AtomicU64,
    wanted: u64,
    bell: Sender<()>,
}

impl Trigger {
    /// Rings `bell` at acknowledgement number `wanted`.
    #[must_use]
    pub fn new(wanted: u64, bell: Sender<()>) -> Trigger {
        Trigger {
            acknowledged: AtomicU64::new(0),
            wanted,
            bell,
        }
    }

    /// Whether the wanted number was reached.
    #[must_use]
    pub fn reached(&self) -> bool {
        self.acknowledged.load(Ordering::Relaxed) >= self.wanted
    }

    fn acknowledged(&self) {
        if self.acknowledged.fetch_add(1, Ordering::Relaxed) + 1 == self.wanted {
            self.ring();
        }
    }

    fn ring(&self) {
        // Nobody listens when the crash was done already.
        let _ = self.bell.send(());
    }
}

/// The writers of one connection.
#[derive(Debug)]
pub struct Stream {
    /// The writers.
    pub writers: Vec<Writer>,
    rng: Rng,
    /// Writers by the requests without an answer, oldest first.
    order: VecDeque<usize>,
}

impl Stream {
    /// A stream of the partitions of `writers`.
    #[must_use]
    pub fn new(writers: Vec<Writer>, seed: u64) -> Stream {
        Stream {
            writers,
            rng: Rng::new(seed),
            order: VecDeque::new(),
        }
    }

    /// Sends what is unacknowledged again, then new batches without end, until the broker refuses one or is gone.
    ///
    /// # Panics
    /// When an answer does not come in time or is not what was asked for.
    pub fn run(&mut self, address: SocketAddr, shard: u16, trigger: &Trigger) -> Stop {
        let end = self.load(address, shard, trigger);
        trigger.ring();
        match end {
            Ok(error) => Stop::Refused(error),
            Err(error) => gone(&error),
        }
    }

    /// Sends what is unacknowledged again and waits for the answers.
    ///
    /// # Errors
    /// How it ended before all of it was acknowledged.
    pub fn settle(&mut self, native: &mut Native) -> Result<(), Stop> {
        self.work(native, 0)
    }

    /// The same, and new batches until `batches` were acknowledged.
    ///
    /// # Errors
    /// How it ended before that.
    pub fn work(&mut self, native: &mut Native, batches: u64) -> Result<(), Stop> {
        let mut left = batches;
        let driven = self.drive(native, batches > 0, || {
            left = left.saturating_sub(1);
            left > 0
        });
        match driven.map_err(|error| gone(&error))? {
            None => Ok(()),
            Some(error) => Err(Stop::Refused(error)),
        }
    }

    fn load(&mut self, address: SocketAddr, shard: u16, trigger: &Trigger) -> io::Result<WireError> {
        let mut native = Native::connect(address, Some(shard))?;
        let refused = self.drive(&mut native, true, || {
            trigger.acknowledged();
            true
        })?;
        Ok(refused.expect("without an end of its own it ends with a refusal"))
    }

    /// Sends what is unacknowledged again, then new batches while `sending`, which `acknowledged` decides after each
    /// acknowledgement; then waits for all answers. The first refusal ends the sending.
    fn drive(
        &mut self,
        native: &mut Native,
        mut sending: bool,
        mut acknowledged: impl FnMut() -> bool,
    ) -> io::Result<Option<WireError>> {
        self.resend(native)?;
        let mut refused = None;
        while sending || !self.order.is_empty() {
            if sending {
                self.fill(native)?;
            }
            match self.take_answer(native)? {
                Ok(()) => sending &= acknowledged(),
                Err(error) => {
                    refused = refused.or(Some(error));
                    sending = false;
                }
            }
        }
        Ok(refused)
    }

    fn resend(&mut self, native: &mut Native) -> io::Result<()> {
        self.order.clear();
        for (index, writer) in self.writers.iter_mut().enumerate() {
            for request in writer.again() {
                native.send(&request)?;
                self.order.push_back(index);
            }
        }
        Ok(())
    }

    fn fill(&mut self, native: &mut Native) -> io::Result<()> {
        for (index, writer) in self.writers.iter_mut().enumerate() {
            while writer.has_room() {
                native.send(&writer.next_batch(&mut self.rng))?;
                self.order.push_back(index);
            }
        }
        Ok(())
    }

    /// The next answer belongs to the oldest request.
    fn take_answer(&mut self, native: &mut Native) -> io::Result<Result<(), WireError>> {
        let (_, response) = native.receive(Api::Produce)?;
        let Response::Produce(answer) = response else {
            panic!("Produce was answered with {response:?}")
        };
        let index = self.order.pop_front().expect("an answer is to a request");
        Ok(self.writers[index].answered(&answer.partitions[0]))
    }
}

/// The end of a connection is an end of the stream; silence and malformed answers are failures of the broker.
fn gone(error: &io::Error) -> Stop {
    use io::ErrorKind as Kind;
    match error.kind() {
        Kind::UnexpectedEof
        | Kind::ConnectionReset
        | Kind::ConnectionRefused
        | Kind::ConnectionAborted
        | Kind::BrokenPipe => Stop::Gone,
        _ => panic!("the broker owes an answer: {error}"),
    }
}
