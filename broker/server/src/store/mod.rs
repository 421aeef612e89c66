//! The metadata stores: a file for a single node, etcd for a cluster.

pub mod embedded;
pub mod ephemeral;
pub mod etcd;
