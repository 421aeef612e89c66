//! Tries the bucket of tiered storage.

use std::error::Error;
use std::time::Instant;

use ringfence_engine::io::probe::{Finding, Verdict};

use super::finding;
use crate::client::executor;
use crate::core::tier::TierError;
use crate::server::bucket::Bucket;
use crate::settings::tier::TierConfig;

pub(super) fn examine(config: &TierConfig) -> Option<Finding> {
    let (url, began) = (config.url.as_ref()?, Instant::now());
    Some(match probe(config) {
  Ok(()) => finding("bucket", Verdict::Ok, format!("{url}: an object was written, read, listed and deleted in {} ms", began.elapsed().as_millis())),
  Err(error) => match error.downcast_ref() {
   Some(TierError::Bucket(cause)) => Finding {
    fix: "check that the bucket exists, the endpoint and credentials in remote.storage.options, and the rights to put, get, list and delete".to_owned(),
    ..finding("bucket", Verdict::Fail, format!("{url}: {cause}"))
   },
   _ => finding("bucket", Verdict::Fail, format!("{url}: {error}")),
  },
 })
}

fn probe(config: &TierConfig) -> Result<(), Box<dyn Error>> {
    Ok(executor::run(Bucket::open(config)?.probe())??)
}
