//! The messages between a broker and the controller, and between replicas. They hold no state.
//!
//! Protocol version 1 has no fields for much of their content, and only [`v1`] and [`replication`] know where it travels instead.
//!
//! These reserved values extend protocol version 1 without changing a layout:
//!
//! | Value | Meaning |
//! |---|---|
//! | `dropped` with the topic id `rf-extension....` | The heartbeat's extension, in the partition numbers: `reach`, `lossy_peers`, `is_catching_up`, `ready_handovers`, `is_draining`, `keeps_spares` |
//! | An entry of `topics` with that id | The response's extension, split over the values of its settings: `unreached`, `handovers` |
//! | `ends` with a topic id of `drive-id` and a u64 | The id of the drive whose number is the partition number |
//! | `ends` with a topic id of `slowdisk` and a bit mask | The broker's slowest drives. The partition number is the number of its drives |
//! | `gone` with a topic id of `baddrive`, a bit mask and a node | That broker's failed drives. `partitions` is the number of its drives |
//! | An empty `FetchAck` after `Hello` | The follower reports log starts. Only a leader of 0.6.0 needs this and the next two announcements |
//! | A `FetchAck` entry with epoch 2^31-1 | The follower's durable log start |
//! | The same with epoch 2^31-2 | The start of its remote span. For topic id `accepts-epochs..`, that it takes spans |
//! | The same with epoch 2^31-3 or 2^31-4, for topic id `accepts-epochs..` | The link's window in bytes, or returned credit |
//! | The same with epoch 2^31-5 or 2^31-6 | The log end of an open fetch, or the registration whose part the follower has dropped |
//! | A `Fetch` response with correlation 0 | A push, as `protocol/native/push.rs` encodes it |
//! | A fetched partition with epoch 2^31-2 | A remote span, as `SpanUpdate` in `replication.rs` encodes it |
//! | Several `ends` of a partition in `Session` | Log start (no epoch), accepted epoch (as an offset, no epoch), the ends of earlier epochs, and last the log end |
//! | `ends` with the topic id `broker-defaults.` | The broker's topic defaults and limits |
//! | A `FetchAck` entry with the topic id `accepts-epochs..` | The follower records accepted epochs |
//! | A topic id of `logstart` and a u64, after a partition whose ends the controller requests | The replica raises its log start to that offset first |
//! | `ends` with a topic id of `rf-stamp` and the term | The broker's stamp: controller epoch, and the revision as the offset |
//! | `dropped` with the topic id `rf-registry.v1..` | The digest and positions of the broker's mirror of the registry, and its newer records, as JSON in the partition numbers |
//! | The last of `topics`, with the same id | A page of the registry for such a broker, as JSON split over the values of its settings |
//! | `dropped` with a topic id of `rf-copy.` and a length | The broker's copy, as Snappy-compressed JSON in the partition numbers. The controller requests it with `STALE_BROKER_EPOCH` |
//! | A first `gone` entry with a topic id of `rf-term.` and the term | `partitions` is the number of brokers not heard since a restore |
//! | An entry of `brokers` with 0 shards | That broker is registered but down |
//! | `wanted` with an empty ISR | The replica gives up its eligibility or, if it is in the ISR, asks to leave it |
//! | `wanted` from a follower, with itself as the whole ISR | It has stopped, and asks to be elected |
//! | `wanted` whose last member is node 2^31-1, in a generation from 2^62 | By the excess: 0 the leader asks to be replaced, 1 to begin the quorum, 2 to end it; 3 a stopped voter objects to its end; 4, after an ISR of the sender alone, that the leader lacks committed records |
//! | `eligible` that begins with node 2^31-1 twice | The partition has voters. If node 0 follows twice, the controller waits for the quorum to end |
//! | `ends` with a topic id of `fencedin` and an epoch | The voter's report that follows was made in that leaderless epoch |
//! | `ends` with a topic id of `disktime`, `slowpeer` or `faultend` and a u64 | The broker's write latency in nanoseconds; a peer that is slow; a fault scenario has just ended |
//! | `gone` or `ends` with a topic id of `slownode` and a node | The slow broker, with 0 for its disk or 1 for its link |
//! | `ends` or `gone` with a topic id of `hb-count` and an incarnation id | Its heartbeat count, as the partition number or as `partitions` |
//! | A follower's `Fetch` of no partitions and 0 bytes | A ping |
//! | A shard in `fenced` with bit 15 set | That shard has a shortage |
//! | The topic settings of [`v1::topics`] | The commands that are no change of settings, and a topic's tier state and mark |
//! | The topic setting `replica.goal` | The JSON of `replica_goal` |
//! | A topic setting `inherited.KEY` | The `value` and `source` of an inherited value, as JSON |
//! | A topic setting `fallback.KEY` | The same for the value that would apply without the topic's override. It is only described |
//! | A topic setting `origin.INDEX` | The replicas that this partition had before its move, as JSON |
//! | A first topic with the id `others-defaults.` | The defaults that prevail over this broker's own |
//! | `diverging_end` without `diverging_epoch` in a `Fetch` response | The horizon of a compacted log: this is `removed` and `log_end` is `purged`. In a repair fetch, `high_watermark` is the offset below which tombstones have nothing left to delete |
//! | `records` with `OffsetOutOfRange`, for a follower of a tiered partition | A producer snapshot at the leader's local start |
//! | `diverging_end` with `OffsetOutOfRange`, for a follower's fetch at offset 2^63 - 1 | The follower is no candidate |

mod extension;
mod heartbeat;
mod profile;
pub(crate) mod replication;
#[cfg(test)]
mod tests;
mod update;
pub(crate) mod v1;

pub(crate) use heartbeat::RemoteStart;
pub use heartbeat::{Heartbeat, IsrChange, IsrRequest, LogPosition, LogReport, Reach, ShardHealth};
pub(crate) use profile::Profile;
pub use update::{LogRequest, Update};
