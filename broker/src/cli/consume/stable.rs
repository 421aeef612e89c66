//! The last stable offsets of a topic, for `--isolation committed`.

use std::time::{Duration, Instant};

use ringfence_engine::types::Offset;
use tokio::sync::Mutex;

use crate::cli::groups::connect;
use crate::client::groups::{GroupClientError, Positions, TopicPartition};
use crate::client::{Client, ClientError};
use crate::protocol::error::WireError;
use crate::protocol::native::TIMESTAMP_LATEST;

const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
pub(super) struct Stable {
    pub(super) offset: Offset,
    /// An open transaction begins there.
    pub(super) lags: bool,
}

/// One lookup serves all partitions. It is repeated for those that had no leader or no stable offset.
pub(super) struct StableOffsets {
    client: Client,
    topic: String,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    high_watermarks: Positions,
    stable: Positions,
    refreshed: Option<Instant>,
}

impl StableOffsets {
    pub(super) fn new(client: &Client, topic: &str) -> StableOffsets {
        StableOffsets {
            client: client.clone(),
            topic: topic.to_owned(),
            known: Mutex::default(),
        }
    }

    pub(super) async fn get(&self, index: u32) -> Result<Stable, ClientError> {
        let partition = (self.topic.clone(), index.cast_signed());
        let deadline = Instant::now() + self.client.config().retry_deadline;
        let cause = loop {
            match self.look_up(&partition).await {
                Ok(Some(stable)) => return Ok(stable),
                Ok(None) if Instant::now() < deadline => tokio::time::sleep(REFRESH_INTERVAL).await,
                Ok(None) => break "`ringfence cluster` shows whether it is offline or damaged".to_owned(),
                Err(error) => break error.to_string(),
            }
        };
        let message = format!("partition {index} has no last stable offset; {cause}");
        Err(ClientError::refused(WireError::OffsetNotAvailable, &message))
    }

    async fn look_up(&self, partition: &TopicPartition) -> Result<Option<Stable>, GroupClientError> {
        let mut known = self.known.lock().await;
        if !known.stable.contains_key(partition)
            && known.refreshed.is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL)
        {
            let mut brokers = connect(&self.client);
            // In this order, records that arrive in between do not look like a lag.
            *known = Known {
                high_watermarks: brokers
                    .offsets_at([partition].into_iter(), TIMESTAMP_LATEST)
                    .await?,
                stable: brokers.stable_offsets([partition].into_iter()).await?,
                refreshed: Some(Instant::now()),
            };
        }
        Ok(known.stable.get(partition).map(|offset| Stable {
            offset: Offset(offset.cast_unsigned()),
            lags: known.high_watermarks.get(partition) > Some(offset),
        }))
    }
}
