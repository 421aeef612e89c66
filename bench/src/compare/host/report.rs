//! The results as they are stored in `host.json`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::error::HostError;
use super::hardware::Hardware;
use super::page;
use crate::compare::results::Run;
use crate::compare::workload::Workload;

pub(super) const JSON: &str = "host.json";
pub(super) const HTML: &str = "host.html";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) scale: u16,
    pub(super) hosts: Vec<Hardware>,
    pub(super) systems: Vec<Column>,
    pub(super) warnings: Vec<String>,
    pub(super) failures: Vec<String>,
}

/// One system and its runs.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Column {
    pub(super) title: String,
    #[serde(flatten)]
    pub(super) kind: Kind,
    /// The planned length of a run.
    pub(super) seconds: f64,
    pub(super) runs: BTreeMap<Workload, Vec<Run>>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(super) enum Kind {
    Floor {
        directory: String,
    },
    Ringfence {
        version: String,
        cores: usize,
        drives: usize,
        shares_cores: bool,
        memory_bytes: Option<u64>,
        #[serde(default = "one")]
        brokers: usize,
        #[serde(default)]
        tls: bool,
    },
    Cluster {
        name: String,
        address: String,
        brokers: usize,
        replicas: i16,
        topic_config: Vec<String>,
    },
}

fn one() -> usize {
    1
}

impl Kind {
    pub(super) fn title(&self) -> String {
        match self {
            Kind::Floor { .. } => "Floor".into(),
            Kind::Ringfence {
                cores,
                drives,
                brokers,
                tls,
                ..
            } => {
                let parts = [
                    Some("Ringfence, ".to_owned()),
                    (*brokers > 1).then(|| format!("{brokers} replicas × ")),
                    Some(format!("{cores} core{}", if *cores > 1 { "s" } else { "" })),
                    (*drives > 1).then(|| format!(", {drives} drives")),
                    tls.then(|| ", TLS".to_owned()),
                ];
                parts.into_iter().flatten().collect()
            }
            Kind::Cluster { name, .. } => name.clone(),
        }
    }
}

impl Report {
    /// Joins reports. With several, a number tells which host measured which system.
    pub(super) fn read(paths: &[PathBuf]) -> Result<Report, HostError> {
        let mut all = Report::default();
        for (number, path) in (1..).zip(paths) {
            let parsed = fs::read(path).and_then(|json| Ok(serde_json::from_slice::<Report>(&json)?));
            let mut next = parsed.map_err(|error| HostError::Unreadable(path.clone(), error))?;
            if number > 1 && next.scale != all.scale {
                return Err(HostError::Scale(path.clone(), all.scale));
            }
            if paths.len() > 1 {
                next.label(&format!("[{number}] "));
            }
            all.scale = next.scale;
            all.hosts.extend(next.hosts);
            all.systems.extend(next.systems);
            all.warnings.extend(next.warnings);
            all.failures.extend(next.failures);
        }
        Ok(all)
    }

    fn label(&mut self, prefix: &str) {
        let hosts = self.hosts.iter_mut().map(|host| &mut host.name);
        let systems = self.systems.iter_mut().map(|system| &mut system.title);
        for text in hosts
            .chain(systems)
            .chain(&mut self.warnings)
            .chain(&mut self.failures)
        {
            text.insert_str(0, prefix);
        }
    }

    pub(super) fn write(&self, dir: &Path) -> Result<(), HostError> {
        let write = || -> io::Result<()> {
            fs::write(dir.join(JSON), serde_json::to_string(self)? + "\n")?;
            fs::write(dir.join(HTML), page::html(self))
        };
        write().map_err(|error| HostError::Output(dir.to_owned(), error))
    }
}
