//! Assembles frames from chunks of any size, or lends out a large frame's buffer to be filled in place.

use ringfence_engine::io::buf::AppendBuf;
use ringfence_protocol::Protocol;
use ringfence_protocol::native::{FrameError, HEADER};

use crate::BufSlice;

/// A frame of up to this length is allocated in full at once, so it is never copied.
const MAX_PREALLOCATED_BYTES: usize = 2 << 20;
/// The initial buffer of a longer frame. It is too small for a huge page, because garbage input usually parses as such
/// a length. The buffer grows by the factor [`GROWTH`] as bytes arrive.
const FIRST_BYTES: usize = 32 << 10;
const GROWTH: usize = 16;

/// A frame that lacks at least this many bytes is filled in place. Fewer are not worth a separate receive.
const MIN_FILL_BYTES: usize = 64 << 10;
/// A buffer with less free space than this is grown before it is lent out.
const MIN_ROOM_BYTES: usize = 4 << 10;

/// A peer gets memory for a frame of at most this many times what it has sent: of that frame, or as an earlier one.
const CREDIT: usize = 8;
/// A frame of up to this length needs no such credit, and none needs more than the second.
const SMALL_FRAME_BYTES: usize = 4 << 10;
const MAX_DEPOSIT_BYTES: usize = MAX_PREALLOCATED_BYTES / CREDIT;

/// The frame being received, and a backlog of unparsed bytes.
#[derive(Debug, Default)]
pub(crate) struct Assembler {
    protocol: Protocol,
    /// The beginning of a frame whose length is not known yet, or that has no buffer yet.
    start: Vec<u8>,
    /// The longest frame that the peer has completed.
    longest: usize,
    /// A frame being received, and its full length.
    frame: Option<(AppendBuf, usize)>,
    /// For a frame whose buffer is lent out: its full length, and the bytes received before.
    lent: Option<(usize, usize)>,
    /// Bytes that wait for room before they are parsed.
    backlog: Vec<u8>,
}

/// The result of one call of [`Assembler::feed`].
#[derive(Debug)]
pub(crate) enum Step {
    /// All input is consumed.
    More,
    /// All input is consumed, and began a frame of this length. Too little of it has arrived for a buffer.
    Announced { len: usize },
    /// A frame of this length has started.
    Started { len: usize },
    /// A frame is complete. It may have started in the same step.
    Whole(BufSlice),
    /// There is no room to begin the next frame.
    Blocked,
    /// The input is not a valid frame.
    Garbage(FrameError),
}

impl Assembler {
    /// Creates an empty assembler.
    pub(crate) fn new(protocol: Protocol) -> Assembler {
        Assembler {
            protocol,
            ..Assembler::default()
        }
    }

    /// Creates an assembler for a peer whose lengths are believed at once.
    pub(crate) fn trusting(protocol: Protocol) -> Assembler {
        Assembler {
            longest: usize::MAX,
            ..Assembler::new(protocol)
        }
    }

    /// The bytes of an [announced](Step::Announced) frame that it holds, without the header.
    pub(crate) fn deposit(&self) -> usize {
        self.start.len().saturating_sub(self.protocol.head())
    }

    /// Moves the deposit to the backlog, which must be empty, and returns its size.
    pub(crate) fn return_deposit(&mut self) -> usize {
        let deposit = self.deposit();
        self.backlog
            .extend(self.start.drain(self.start.len() - deposit..));
        self.start.shrink_to(HEADER);
        deposit
    }

    pub(crate) fn is_between_frames(&self) -> bool {
        self.frame.is_none() && self.lent.is_none()
    }

    pub(crate) fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Appends bytes to the backlog.
    pub(crate) fn keep(&mut self, data: &[u8]) {
        self.backlog.extend_from_slice(data);
    }

    pub(crate) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    pub(crate) fn backlog_len(&self) -> usize {
        self.backlog.len()
    }

    /// The bytes that the frame at the head of the backlog still lacks, if its length is known.
    pub(crate) fn missing(&self) -> Option<usize> {
        let bytes = self.start.iter().chain(&self.backlog).copied();
        let head = Vec::from_iter(bytes.take(self.protocol.head()));
        let len = self.protocol.frame_len(&head, usize::MAX).ok()??;
        self.is_between_frames()
            .then(|| len.saturating_sub(self.start.len() + self.backlog.len()))
    }

    pub(crate) fn take_backlog(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.backlog)
    }

    /// Whether [`Assembler::lend`] would lend a buffer.
    pub(crate) fn wants_fill(&self) -> bool {
        matches!(&self.frame, Some((buf, len)) if len - buf.len() >= MIN_FILL_BYTES)
    }

    /// Lends out the buffer of a frame that lacks many bytes. Also returns how many to read into it.
    pub(crate) fn lend(&mut self) -> Option<(AppendBuf, usize)> {
        let (mut buf, len) = self
            .frame
            .take_if(|(buf, len)| *len - buf.len() >= MIN_FILL_BYTES)?;
        if buf.remaining() < MIN_ROOM_BYTES {
            buf = copy_with_capacity(&buf, buf.len().saturating_mul(GROWTH).min(len));
        }
        self.lent = Some((len, buf.len()));
        let room = (len - buf.len()).min(buf.remaining());
        Some((buf, room))
    }

    /// Takes a lent buffer back, and returns how many bytes arrived in it.
    ///
    /// # Panics
    /// If no buffer was lent out.
    pub(crate) fn filled(&mut self, buf: AppendBuf) -> (usize, Step) {
        let (len, had) = self.lent.take().expect("a buffer comes back to whom it belongs");
        let arrived = buf.len() - had;
        if buf.len() < len {
            self.frame = Some((buf, len));
            return (arrived, Step::More);
        }
        (arrived, self.finish(buf))
    }

    /// Parses one step and advances `data` past the consumed bytes. `room` decides whether a frame of a given length
    /// may start. Frames longer than `max` are rejected.
    pub(crate) fn feed(&mut self, data: &mut &[u8], max: usize, room: impl FnOnce(usize) -> bool) -> Step {
        assert!(
            self.lent.is_none(),
            "the driver fills a lent buffer before it delivers more"
        );
        if let Some((buf, len)) = &mut self.frame {
            let len = *len;
            let wanted = (len - buf.len()).min(data.len());
            append(buf, len, &data[..wanted]);
            *data = &data[wanted..];
            if buf.len() < len {
                return Step::More;
            }
            let (buf, _) = self.frame.take().expect("the frame was there a line ago");
            return self.finish(buf);
        }
        let missing = self
            .protocol
            .head()
            .saturating_sub(self.start.len())
            .min(data.len());
        self.start.extend_from_slice(&data[..missing]);
        *data = &data[missing..];
        match self.protocol.frame_len(&self.start, max) {
            Err(error) => Step::Garbage(error),
            Ok(None) => Step::More,
            Ok(Some(len)) if self.has_credit(len, data.len()) => self.begin(len, data, room),
            Ok(Some(len)) if data.is_empty() || room(self.deposit() + data.len()) => {
                self.start.extend_from_slice(std::mem::take(data));
                Step::Announced { len }
            }
            Ok(Some(_)) => Step::Blocked,
        }
    }

    fn has_credit(&self, len: usize, arriving: usize) -> bool {
        let sent = self.longest.max(self.start.len() + arriving);
        len <= SMALL_FRAME_BYTES || sent >= (len / CREDIT).min(MAX_DEPOSIT_BYTES)
    }

    fn finish(&mut self, buf: AppendBuf) -> Step {
        self.longest = self.longest.max(buf.len());
        Step::Whole(buf.freeze())
    }

    fn begin(&mut self, len: usize, data: &mut &[u8], room: impl FnOnce(usize) -> bool) -> Step {
        if !room(len) {
            return Step::Blocked;
        }
        let mut buf = AppendBuf::with_capacity(if len <= MAX_PREALLOCATED_BYTES {
            len
        } else {
            FIRST_BYTES.max(self.start.len())
        });
        buf.append(&self.start);
        self.start.clear();
        self.start.shrink_to(HEADER);
        let Some(rest) = data.split_off(..len - buf.len()) else {
            self.frame = Some((buf, len));
            return Step::Started { len };
        };
        append(&mut buf, len, rest);
        self.finish(buf)
    }
}

/// Appends to a frame whose full length is `len`, growing the buffer when it is full.
#[inline]
fn append(buf: &mut AppendBuf, len: usize, data: &[u8]) {
    if data.len() > buf.remaining() {
        let needed = buf.len() + data.len();
        let capacity = buf.capacity().saturating_mul(GROWTH).max(needed).min(len);
        *buf = copy_with_capacity(buf, capacity);
    }
    buf.append(data);
}

/// Copies `buf` into a buffer of at least `capacity` bytes.
fn copy_with_capacity(buf: &AppendBuf, capacity: usize) -> AppendBuf {
    let mut larger = AppendBuf::with_capacity(capacity);
    larger.append(buf);
    larger
}
