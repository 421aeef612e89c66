//! The metadata stores: a file for a single node, etcd for a cluster.

pub(crate) mod embedded;
pub(crate) mod ephemeral;
pub(crate) mod etcd;
