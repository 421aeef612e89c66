//! Builds a bucket's client from the settings and the environment. Nothing is sent yet.

use std::path::PathBuf;
use std::str::FromStr;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, RetryConfig};

use super::Bucket;
use crate::core::tier::TierError;
use crate::settings::tier::{BucketOptions, TierConfig};

fn invalid(cause: impl ToString) -> TierError {
    TierError::Settings(cause.to_string())
}

/// An error names the position, because a misplaced comma would make a part of a secret look like a name.
fn configure<B, K: FromStr>(
    builder: B,
    options: &BucketOptions,
    set: fn(B, K, String) -> B,
) -> Result<B, TierError> {
    options
        .pairs()
        .zip(1..)
        .try_fold(builder, |builder, (pair, number)| {
            let known =
                pair.and_then(|(name, value)| Some((name.trim().to_lowercase().parse().ok()?, value.trim())));
            let (key, value) = known.ok_or_else(|| {
                invalid(format!(
                    "option {number} is not NAME=VALUE with a name that this store knows"
                ))
            })?;
            Ok(set(builder, key, value.to_owned()))
        })
}

impl Bucket {
    pub(crate) fn open(config: &TierConfig) -> Result<Bucket, TierError> {
        let (url, options) = (
            config.url.as_ref().ok_or_else(|| invalid("no bucket is set"))?,
            &config.options,
        );
        // Fails only if it is installed already.
        let _ = std::sync::Arc::unwrap_or_clone(crate::tls::provider()).install_default();
        let retry = RetryConfig {
            max_retries: 0,
            ..RetryConfig::default()
        };
        let store: Box<dyn ObjectStore> = match url.scheme {
            "s3" => Box::new(
                configure(AmazonS3Builder::from_env(), options, AmazonS3Builder::with_config)?
                    .with_bucket_name(&url.bucket)
                    .with_retry(retry)
                    .build()
                    .map_err(invalid)?,
            ),
            "gs" => Box::new(
                configure(
                    GoogleCloudStorageBuilder::from_env(),
                    options,
                    GoogleCloudStorageBuilder::with_config,
                )?
                .with_bucket_name(&url.bucket)
                .with_retry(retry)
                .build()
                .map_err(invalid)?,
            ),
            "az" => Box::new(
                configure(
                    MicrosoftAzureBuilder::from_env(),
                    options,
                    MicrosoftAzureBuilder::with_config,
                )?
                .with_container_name(&url.bucket)
                .with_retry(retry)
                .build()
                .map_err(invalid)?,
            ),
            _ => return Bucket::in_directory(PathBuf::from("/").join(&url.path)),
        };
        Ok(Bucket {
            store,
            root: Path::parse(&url.path).map_err(invalid)?,
            directory: None,
        })
    }

    fn in_directory(path: PathBuf) -> Result<Bucket, TierError> {
        if !path.is_dir() {
            return Err(invalid(format!(
                "{} is not a directory that exists",
                path.display()
            )));
        }
        let store = LocalFileSystem::new_with_prefix(&path)?
            .with_fsync(true)
            .with_automatic_cleanup(true);
        Ok(Bucket {
            store: Box::new(store),
            root: Path::default(),
            directory: Some(path),
        })
    }

    /// For a broker's start, which a missing or hanging directory must not stop.
    pub(crate) fn check_settings(config: &TierConfig) -> Result<(), TierError> {
        match &config.url {
            Some(url) if url.scheme != "file" => Bucket::open(config).map(drop),
            _ => Ok(()),
        }
    }
}
