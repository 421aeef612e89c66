//! Keeps the commands that write to a bucket from harming another cluster that uses it. An idle or stopped cluster shows no life,
//! so the URL in its claim decides.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ringfence_core::tier::claim::Site;
use ringfence_core::tier::{ClusterPrefix, TierError};
use ringfence_protocol::native::ClusterId;

use super::archive::{Archive, ArchivedTopic};

/// A message names so many of a cluster's topics.
const NAMED_TOPICS: usize = 3;

/// Whether the brokers at these sites use another bucket, of which this is a copy. `None` if none has recorded its URL.
pub(super) fn is_copy(archive: &Archive, sites: &[&Site]) -> Option<bool> {
    let own = archive.url.to_string();
    let urls = sites.iter().filter_map(|it| it.url.as_deref());
    urls.map(|it| !is_same_bucket(it, &own))
        .reduce(|all, it| all && it)
}

/// Surplus slashes do not count, and links and mounts give a directory further names.
fn is_same_bucket(a: &str, b: &str) -> bool {
    let inode = |url: &str| {
        let directory = std::fs::metadata(url.strip_prefix("file://")?).ok()?;
        Some((directory.dev(), directory.ino()))
    };
    Path::new(a) == Path::new(b) || inode(a).is_some_and(|it| Some(it) == inode(b))
}

/// The other clusters that own some of a command's topics, and may use this very bucket.
#[derive(Default)]
pub(super) struct Holders(Vec<Holder>);

struct Holder {
    cluster: String,
    site: Option<String>,
    topics: BTreeSet<String>,
}

impl Holders {
    /// `own` is the cluster that the command acts for.
    pub(super) async fn of(
        archive: &Archive,
        own: Option<ClusterId>,
        topics: &[ArchivedTopic],
    ) -> Result<Holders, TierError> {
        let mut owners = BTreeMap::<String, BTreeSet<String>>::new();
        for ArchivedTopic { descriptor, .. } in topics {
            let names = owners.entry(descriptor.cluster.clone()).or_default();
            names.insert(descriptor.name.clone());
        }
        owners.retain(|cluster, _| own.is_none_or(|it| it.to_string() != *cluster));
        let mut holders = Vec::new();
        for (cluster, topics) in owners {
            let sites = sites_of(archive, &cluster).await?;
            let sites: Vec<&Site> = sites.iter().collect();
            if is_copy(archive, &sites) != Some(true) {
                holders.push(Holder {
                    cluster,
                    site: sites.first().map(ToString::to_string),
                    topics,
                });
            }
        }
        Ok(Holders(holders))
    }

    /// Says whose topics they are. `None` if no other cluster is affected.
    pub(super) fn description(&self) -> Option<String> {
        let all: Vec<String> = self.0.iter().map(Holder::description).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// Why the command may not run. `advice` says what to do while the holder lives.
    pub(super) fn refusal(&self, holder_is_gone: bool, advice: &str) -> Option<String> {
        let description = self.description()?;
        if self.0.len() > 1 {
            return Some(format!(
                "{description}. --holder-is-gone applies to one cluster, so name the topics of one, or add --owner CLUSTER"
            ));
        }
        (!holder_is_gone).then(|| {
            format!("{description}. {advice}. Only if that cluster is lost, or is to give them up for good, add --holder-is-gone")
        })
    }
}

impl Holder {
    fn description(&self) -> String {
        let names: Vec<&str> = self.topics.iter().take(NAMED_TOPICS).map(|it| &**it).collect();
        let more = match self.topics.len() - names.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let site = self
            .site
            .as_ref()
            .map(|it| format!(" ({it})"))
            .unwrap_or_default();
        format!(
            "cluster {}{site} may still use this very bucket, and owns these topics: {}{more}",
            self.cluster,
            names.join(", ")
        )
    }
}

/// None if the cluster has no readable claim.
async fn sites_of(archive: &Archive, cluster: &str) -> Result<Vec<Site>, TierError> {
    let Ok(id) = hex::FromHex::from_hex(cluster) else {
        return Ok(Vec::new());
    };
    match archive.requests.claim(ClusterPrefix(ClusterId(id))).await {
        Err(TierError::Corrupt(_)) => Ok(Vec::new()),
        claim => Ok(claim?.iter().flat_map(|it| it.sites()).cloned().collect()),
    }
}
