//! Tries the bucket of tiered storage, and compares it with the broker's local metadata.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Instant;

use futures_util::future::join_all;
use ringfence_client::executor;
use ringfence_core::metadata::copy::MetadataCopy;
use ringfence_core::metadata::records::{self, TOPICS, TopicRecord};
use ringfence_core::metadata::{MetadataError, MetadataStore};
use ringfence_core::settings::Config;
use ringfence_core::settings::tier::BucketId;
use ringfence_core::tier::claim::Etcd;
use ringfence_core::tier::{ClusterPrefix, Marks, Op, TierError, TopicPrefix};
use ringfence_engine::formats::meta::NodeMeta;
use ringfence_engine::io::probe::{Finding, Verdict};
use ringfence_protocol::native::ClusterId;

use crate::cli::output::CliError;
use crate::cli::restore::{Requests, first_gap};
use ringfence_server::bucket::{Bucket, probe};
use ringfence_server::datadir::drives::{absolute, find_home};
use ringfence_server::datadir::{METADATA, NODE_META};
use ringfence_server::store::embedded::Embedded;

const PARALLEL_LISTINGS: usize = 16;
const CHECK_ACCESS: &str = "check that the bucket exists, the endpoint and credentials in remote.storage.options, and the rights to put, get, list and delete";
const CHECK_URL: &str = "check the bucket and the prefix in remote.storage.url, that a directory is mounted, and that a copied bucket is complete";
const COMPLETE_COPY: &str = "complete a copied bucket; `ringfence topics rebuild` lists all that is missing";

/// What the bucket must have.
struct Recorded {
    cluster: ClusterPrefix,
    identities: BTreeSet<BucketId>,
    topics: Vec<(String, TopicPrefix)>,
    /// A stopped member of a cluster still has the topics that were deleted meanwhile.
    may_be_stale: bool,
}

impl Recorded {
    /// `None` if this broker knows no tiered topic.
    fn read(config: &Config) -> Result<Option<Recorded>, Box<dyn Error>> {
        let Some(home) = find_home(config) else {
            return Ok(None);
        };
        let node = NodeMeta::decode(&std::fs::read(home.join(NODE_META))?)?;
        let (mut identities, mut topics) = (BTreeSet::new(), Vec::new());
        let store = Embedded::inspect(&home.join(METADATA))?;
        let copy = MetadataCopy::load(&store)?;
        for (name, record) in local_topics(&store, &copy)? {
            let state = record.state.tier;
            if record.settings.tier().is_enabled && state.is_created {
                let prefix = TopicPrefix {
                    topic: records::topic_id(&name, &record.id)?,
                    generation: state.generation,
                };
                identities.extend(state.bucket);
                topics.push((name, prefix));
            }
        }
        Ok((!topics.is_empty()).then_some(Recorded {
            cluster: ClusterPrefix(ClusterId(node.cluster_id)),
            identities,
            topics,
            may_be_stale: copy.exists(),
        }))
    }

    async fn compare(&self, config: &Config, bucket: &Requests) -> Result<Finding, TierError> {
        let marks = Marks::parse(&bucket.keys(self.cluster.directory()).await?);
        if let Some(id) = self.identities.difference(&marks.identities).next() {
            let found = format!(
                "it lacks the identity {id} that this broker has recorded, so it is not the cluster's bucket"
            );
            return Ok(report(Verdict::Fail, found, CHECK_URL));
        }
        let lacking = self.undescribed_topics(bucket).await?;
        let Some(first) = lacking.first() else {
            return self.compare_contents(config, bucket).await;
        };
        let found = format!(
            "it lacks the descriptors of {} of this broker's {} tiered topics, such as {first}",
            lacking.len(),
            self.topics.len()
        );
        Ok(if self.may_be_stale && !self.identities.is_empty() {
            report(
                Verdict::Warn,
                found,
                &format!("unless they were deleted while this broker was down, {CHECK_URL}"),
            )
        } else {
            report(Verdict::Fail, found, CHECK_URL)
        })
    }

    async fn undescribed_topics(&self, bucket: &Requests) -> Result<BTreeSet<String>, TierError> {
        let mut lacking = BTreeSet::new();
        for topics in self.topics.chunks(PARALLEL_LISTINGS) {
            let listings = topics
                .iter()
                .map(|(_, prefix)| bucket.names(Op::list(prefix.descriptors())));
            for ((name, _), keys) in topics.iter().zip(join_all(listings).await) {
                lacking.extend(keys?.is_empty().then(|| name.clone()));
            }
        }
        Ok(lacking)
    }

    /// A copy that was interrupted has the small files, and lacks objects that they name.
    async fn compare_contents(&self, config: &Config, bucket: &Requests) -> Result<Finding, TierError> {
        for topics in self.topics.chunks(PARALLEL_LISTINGS) {
            for gap in join_all(topics.iter().map(|(_, prefix)| first_gap(bucket, *prefix))).await {
                let (found, fix) = match gap {
                    Ok(Some(gap)) => (format!("it lacks the objects of {gap}"), COMPLETE_COPY),
                    Err(CliError::Failed(cause)) => (cause, CHECK_ACCESS),
                    _ => continue,
                };
                return Ok(report(Verdict::Fail, found, fix));
            }
        }
        let (etcd, path) = (
            Etcd::of(&config.metadata),
            absolute(&config.data_dir).display().to_string(),
        );
        let claim = bucket.claim(self.cluster).await?;
        Ok(
            match claim.filter(|it| !it.may_be_home(etcd.as_ref(), &path, config.tier.copy)) {
                Some(claim) => report(
                    Verdict::Warn,
                    format!(
                        "it has what this broker has recorded, but is held by {}",
                        claim.holder()
                    ),
                    "if this is a copy of that, give it a bucket of its own; the one that should write needs `ringfence topics take-over`",
                ),
                None => report(Verdict::Ok, "it has what this broker has recorded", ""),
            },
        )
    }
}

/// A member of a cluster has a copy of the topics, and a single node has the records themselves.
fn local_topics(
    store: &impl MetadataStore,
    copy: &MetadataCopy,
) -> Result<Vec<(String, TopicRecord)>, MetadataError> {
    if copy.exists() {
        return Ok(copy
            .topics()
            .map(|(_, it)| (it.name.clone(), it.record.clone()))
            .collect());
    }
    let stored = store.list(TOPICS)?.into_iter();
    stored
        .map(|(key, found)| {
            Ok((
                key[TOPICS.len()..].to_owned(),
                records::decode(&key, &found.value)?,
            ))
        })
        .collect()
}

fn report(verdict: Verdict, found: impl Into<String>, fix: &str) -> Finding {
    Finding::new("bucket", verdict, found.into(), fix)
}

pub(super) fn examine(config: &Config) -> Option<Finding> {
    let Some(url) = config.tier.url.clone() else {
        // Only a warning, because the broker may get its URL from a flag.
        return Recorded::read(config).ok()?.map(|_| {
            let fix = "set remote.storage.url, and name the broker's file with --config";
            report(
                Verdict::Warn,
                "this broker has tiered topics, but these settings name no bucket",
                fix,
            )
        });
    };
    let mut finding = match executor::run(try_bucket(config)) {
        Ok(Ok(finding)) => finding,
        Ok(Err(TierError::Bucket(cause))) => report(Verdict::Fail, cause, CHECK_ACCESS),
        Ok(Err(error)) => report(Verdict::Fail, error.to_string(), ""),
        Err(error) => report(Verdict::Fail, error.to_string(), ""),
    };
    finding.found = format!("{url}: {}", finding.found);
    Some(finding)
}

async fn try_bucket(config: &Config) -> Result<Finding, TierError> {
    const UNKNOWN: &str = "doctor cannot know whether it is the cluster's bucket";
    let (bucket, began) = (Bucket::open(&config.tier)?, Instant::now());
    probe::all_operations(&bucket).await?;
    let millis = began.elapsed().as_millis();
    let mut finding = match Recorded::read(config) {
        Ok(Some(recorded)) => recorded.compare(config, &Requests::new(bucket)).await?,
        Ok(None) => report(
            Verdict::Ok,
            format!("{UNKNOWN}, because it finds no tiered topic in log.dirs"),
            "",
        ),
        Err(error) => report(
            Verdict::Warn,
            format!("{UNKNOWN}, because the local metadata cannot be read: {error}"),
            "run it again as the broker's user",
        ),
    };
    finding.found = format!(
        "an object was written, read, listed and deleted in {millis} ms; {}",
        finding.found
    );
    Ok(finding)
}
