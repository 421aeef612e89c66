//! Hello: the first request on a connection.

use ringfence_engine::types::ShardId;

use super::Api;
use super::wire::{ClusterId, NodeId, choice, layout};

/// A connection speaks the newest version that both ends know. An API that has not changed keeps its older number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProtocolVersion {
    /// That of release 0.7.0.
    V1 = 1,
    #[default]
    V2 = 2,
}

impl ProtocolVersion {
    pub(super) fn of(version: u8) -> ProtocolVersion {
        if version < 2 { ProtocolVersion::V1 } else { ProtocolVersion::V2 }
    }
}

impl HelloResponse {
    /// The newest version that this build shares with the responding broker.
    pub fn protocol(&self) -> ProtocolVersion {
        ProtocolVersion::of(self.apis.iter().map(|it| it.last).max().unwrap_or(1))
    }
}

choice! {
    /// The role of the connecting peer.
    pub enum Role as u8, "role" {
        /// A client: producers, consumers, tools.
        Client = 0,
        /// A broker of the cluster: may use replica fetches.
        Broker = 1,
    }
}

layout! {
    /// Identifies the peer, and selects the shard for the connection.
    pub struct HelloRequest {
        /// The peer's role.
        pub role: Role,
        /// The expected cluster id; all zero matches any.
        pub cluster: ClusterId,
        /// Its node, when it is a broker.
        pub node: Option<NodeId>,
        /// Its boot generation, when it is a broker; else 0.
        pub generation: u64,
        /// The shard that should serve this connection; `None` keeps the one that accepted it.
        pub shard: Option<ShardId>,
        /// Name and version of the software, for logs.
        pub software: String,
    }

    /// Identifies the broker and shard, and gives the connection's limits.
    pub struct HelloResponse {
        /// The cluster.
        pub cluster: ClusterId,
        /// The responding broker.
        pub node: NodeId,
        /// Its boot generation.
        pub generation: u64,
        /// The shard that serves this connection from now on.
        pub shard: ShardId,
        /// Shards of this broker.
        pub shards: u16,
        /// The largest frame that the broker accepts, in bytes.
        pub max_frame: u32,
        /// The maximum requests in flight per connection; further ones wait in the socket.
        pub max_in_flight: u16,
        /// The supported layout versions of each api.
        pub apis: Vec<ApiVersions>,
        /// Name and version of the software.
        pub software: String,
    }

    /// Versions of one api.
    pub struct ApiVersions {
        /// Number of the api.
        pub api: u8,
        /// Oldest supported version.
        pub first: u8,
        /// Newest supported version.
        pub last: u8,
    }
}

impl ApiVersions {
    /// The versions, up to `protocol`, of the apis that a port serves.
    pub fn of(protocol: ProtocolVersion, is_served: impl Fn(Api) -> bool) -> Vec<ApiVersions> {
        Api::ALL
            .iter()
            .filter(|api| is_served(**api) && api.versions().contains(&api.version_in(protocol)))
            .map(|api| ApiVersions {
                api: api.number(),
                first: *api.versions().start(),
                last: api.version_in(protocol),
            })
            .collect()
    }
}

#[cfg(any(test, feature = "samples"))]
impl HelloResponse {
    /// A placeholder for tests.
    pub fn placeholder() -> HelloResponse {
        HelloResponse {
            cluster: ClusterId::default(),
            node: NodeId::default(),
            generation: 0,
            shard: ShardId::default(),
            shards: 0,
            max_frame: 0,
            max_in_flight: 0,
            apis: Vec::new(),
            software: String::new(),
        }
    }
}

impl HelloRequest {
    pub fn of_client(shard: Option<ShardId>, software: &str) -> HelloRequest {
        HelloRequest {
            role: Role::Client,
            cluster: ClusterId::default(),
            node: None,
            generation: 0,
            shard,
            software: software.to_owned(),
        }
    }
}
