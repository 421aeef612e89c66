//! The released items of `metadata`.

pub use crate::core::metadata::{Commit, MetadataError, MetadataStore, Transaction, Version, Versioned};
pub use crate::protocol::native::ControllerEpoch;

pub mod catalog {
    pub use crate::core::metadata::boot::{Boot, Start, boot, cluster_id};
    pub use crate::core::metadata::catalog::{Catalog, NewTopic, PRODUCER_BLOCK};
    pub use crate::core::metadata::topic::Topic;
    pub use crate::core::metadata::validation::{TopicError, TopicLimits};
}

pub mod embedded {
    pub use crate::server::store::embedded::Embedded;
}

pub mod etcd {
    pub use crate::server::store::etcd::{
        Campaign, Controller, Etcd, Leadership, MAX_BYTES, MAX_OPERATIONS, Renewal, Snapshot,
    };
    pub use crate::settings::etcd::{EtcdAddressError, EtcdConfig, EtcdTls, EtcdUser};
}

pub mod memory {
    pub use crate::core::metadata::memory::Memory;
}

pub mod producer_ids {
    pub use crate::core::metadata::producer_ids::ProducerIds;
}

pub mod records {
    pub use crate::core::metadata::records::{
        BOOT, BROKERS, BootRecord, BrokerRecord, CHUNK, CLUSTER, CONTROLLER, CONTROLLER_EPOCH, ClusterRecord,
        ControllerEpochRecord, FOLLOWED, FollowedRecord, PARTITIONS, PRODUCER_IDS, PartitionChunk,
        PartitionRecord, ProducerIdRecord, RESTORED, RestoredRecord, THROTTLE, TOMBSTONES, TOPICS,
        ThrottleRecord, Tombstone, TopicRecord, broker_key, decode, encode, fetch, partitions_key,
        partitions_prefix, tombstone_key, topic_id, topic_key,
    };
}
