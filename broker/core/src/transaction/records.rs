//! The records of `__transaction_state`, in Kafka's format so that its tools read them.
#![allow(unreachable_pub, reason = "the macro also defines public messages")]

use ringfence_protocol::kafka::transactions::TxnTopic;
use ringfence_protocol::kafka::wire::{Field, Reader, Shape, Writer, messages};

use crate::coordinator::{Record, RecordError, Value};

const KEY_VERSION: i16 = 0;

messages! {
    struct TransactionValue {
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        timeout_ms: i32 [0..],
        state: i8 [0..],
        topics: Option<Vec<TxnTopic>> [0..],
        updated_ms: i64 [0..],
        started_ms: i64 [0..],
        @tagged {
            0 => previous_producer_id: i64 [1..],
            1 => next_producer_id: i64 [1..],
            2 => transaction_version: i16 [1..],
            1000 => previous: PreviousValue [1..],
            1001 => last_producer_epoch: i16 [1..],
        }
    }

    /// The transaction before, while its markers are being written. Kafka has no such field.
    struct PreviousValue {
        batch_epoch: i16 [0..],
        is_commit: bool [0..],
        topics: Vec<TxnTopic> [0..],
    }
}

impl Value for TransactionValue {
    const LATEST: i16 = 1;
    const FIRST_FLEXIBLE: i16 = 1;
}

/// Without a value, a tombstone.
pub(super) fn record(id: &String, value: Option<&TransactionValue>) -> Record {
    let mut key = Writer::new(Shape::PLAIN);
    KEY_VERSION.put(&mut key);
    id.put(&mut key);
    Record {
        key: key.into_bytes(),
        value: value.map(Value::encode),
    }
}

/// The transactional id in a key.
pub(super) fn decode_key(bytes: &[u8]) -> Result<String, RecordError> {
    let input = &mut Reader::of_bytes(bytes, Shape::PLAIN);
    match i16::take(input)? {
        KEY_VERSION => Ok(String::take(input)?),
        version => Err(RecordError::Unknown(version)),
    }
}
