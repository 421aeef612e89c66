//! Stores the [protection](ringfence_core::settings::protection) of a broker's last start, and refuses a start that has lost it.

use std::path::{Path, PathBuf};

use ringfence_core::metadata::records::{decode, encode};
use ringfence_core::security::SecurityState;
use ringfence_core::settings::Config;
use ringfence_core::settings::protection::Protection;

use super::datadir::{read_if_present, replace};

const FILE: &str = "protection.json";

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unprotected(String);

#[derive(Debug)]
pub struct ProtectionGate {
    home: PathBuf,
    /// `None` at the first start of a directory.
    last: Option<Protection>,
}

impl ProtectionGate {
    /// Call it before any port is served. It changes nothing.
    pub fn open(home: &Path, config: &Config) -> Result<ProtectionGate, Unprotected> {
        let path = home.join(FILE);
        let damaged = |_| {
            Unprotected(format!(
                "{} is damaged; check that the security settings are complete, and delete it",
                path.display()
            ))
        };
        let bytes = read_if_present(&path).map_err(|error| Unprotected(error.to_string()))?;
        let last = bytes
            .map(|it| decode::<Protection>(FILE, &it).map_err(damaged))
            .transpose()?;
        if let Some(last) = &last {
            last.check_successor(config).map_err(Unprotected)?;
        }
        Ok(ProtectionGate {
            home: home.to_owned(),
            last,
        })
    }

    /// Records the protection of `config`. Call it once the ACLs are loaded, and before any topic is served.
    pub(crate) fn pass(self, config: &Config, state: &SecurityState) -> Result<(), Unprotected> {
        if self.last.is_none() && state.has_acls() {
            Protection::of_stored_acls()
                .check_successor(config)
                .map_err(Unprotected)?;
        }
        let current = Protection::of(config);
        // Only logged, because a broker must start on a full disk.
        if self.last.as_ref() != Some(&current)
            && let Err(error) = replace(&self.home, FILE, &encode(&current))
        {
            tracing::warn!(%error, "cannot record the security settings; a start without them would not be noticed");
        }
        Ok(())
    }
}
