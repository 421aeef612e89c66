//! Why a host cannot be measured.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

#[derive(Debug, Error)]
pub(super) enum HostError {
    #[error("cannot use {0}: {1}; give --data-dir an existing directory that this user can write to")]
    Directory(PathBuf, io::Error),
    #[error("{0} is given twice; name one directory on each drive")]
    RepeatedDirectory(PathBuf),
    #[error("{0} has a comma, which the broker takes for a list; use another directory")]
    Comma(PathBuf),
    #[error(
        "{dir} has {} MiB free, but the measurement needs {} MiB; free space, or lower --cores, --memory-bytes or --max-bytes",
        .free >> 20, .needed >> 20
    )]
    Space { dir: PathBuf, free: u64, needed: u64 },
    #[error("--cores {0} is more than the {1} that this process may use; lower it")]
    Cores(usize, usize),
    #[error("cannot run {0}: {1}; name the ringfence program with --ringfence")]
    Program(PathBuf, io::Error),
    #[error("cannot start the broker: {0}; check that setpriv, of util-linux, is installed")]
    Spawn(io::Error),
    #[error("several local brokers need etcd in PATH; install it, or pass --brokers 1")]
    NoEtcd,
    #[error("the broker did not start: {0}")]
    Start(String),
    #[error("cluster {0:?}: {1}")]
    Cluster(String, io::Error),
    #[error("two clusters are named {0:?}; name each with --cluster NAME=HOST:PORT")]
    RepeatedCluster(String),
    #[error("cluster {0:?} has only {1} brokers; lower --replicas")]
    Replicas(String, usize),
    #[error("{0} already holds results; choose another --out")]
    OutputExists(PathBuf),
    #[error("cannot write to {0}: {1}; choose another --out")]
    Output(PathBuf, io::Error),
    #[error("cannot read {0}: {1}; expected a host.json")]
    Unreadable(PathBuf, io::Error),
    #[error("{0} was measured with another load; measure it again with --scale {1}")]
    Scale(PathBuf, u16),
    #[error("the results are incomplete; see the failures above ({0})")]
    Incomplete(usize),
}
