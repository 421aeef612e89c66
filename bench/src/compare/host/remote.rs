//! A running cluster of any Kafka-protocol broker.

use super::HostArgs;
use super::error::HostError;
use super::report::Kind;
use crate::kafka_load::admin::Admin;

/// Per broker and run. Not every product tells its free space.
const DEFAULT_MAX_BYTES: u64 = 10 << 30;

pub(super) struct Remote {
    pub(super) admin: Admin,
    pub(super) kind: Kind,
    /// What a run may produce, before replication.
    pub(super) max_bytes: u64,
}

impl Remote {
    pub(super) fn connect_all(args: &HostArgs) -> Result<Vec<Remote>, HostError> {
        let mut all = Vec::<Remote>::new();
        for cluster in &args.cluster {
            let (name, address) = cluster.rsplit_once('=').unwrap_or(("", cluster));
            let name = if name.is_empty() { address } else { name };
            if all.iter().any(|other| other.kind.title() == name) {
                return Err(HostError::RepeatedCluster(name.to_owned()));
            }
            all.push(Remote::connect(args, name, address)?);
        }
        Ok(all)
    }

    fn connect(args: &HostArgs, name: &str, address: &str) -> Result<Remote, HostError> {
        let failed = |error| HostError::Cluster(name.to_owned(), error);
        let admin = Admin::new(address).map_err(failed)?;
        let brokers = admin.metadata(&[]).map_err(failed)?.brokers.len();
        if brokers < args.replicas as usize {
            return Err(HostError::Replicas(name.to_owned(), brokers));
        }
        let max_bytes = args
            .max_bytes
            .unwrap_or(DEFAULT_MAX_BYTES)
            .saturating_mul(brokers as u64);
        Ok(Remote {
            admin,
            kind: Kind::Cluster {
                name: name.to_owned(),
                address: address.to_owned(),
                brokers,
                replicas: args.replicas,
                topic_config: args.topic_config.clone(),
            },
            max_bytes: max_bytes / args.replicas as u64,
        })
    }
}
