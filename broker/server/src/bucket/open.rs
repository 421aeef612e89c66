//! Builds a bucket's client from the settings and the environment. Nothing is sent yet.

use std::path::PathBuf;
use std::str::FromStr;

use object_store::aws::AmazonS3Builder as S3;
use object_store::azure::MicrosoftAzureBuilder as Azure;
use object_store::gcp::GoogleCloudStorageBuilder as Gcs;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, RetryConfig};
use ringfence_core::settings::tier::{BucketOptions, BucketUrl, TierConfig};
use ringfence_core::tier::TierError;

use super::directory::Directory;
use super::failure::tier_error;
use super::link::Connector;
use super::options::{Options, is_url};
use super::{Bucket, failure};

fn invalid(cause: impl ToString) -> TierError {
    TierError::Settings(cause.to_string())
}

/// Adds the settings to a builder that has read the environment variables with this prefix, and checks both.
fn configure<B, K: FromStr + AsRef<str>>(
    builder: B,
    set: fn(B, K, String) -> B,
    prefix: &str,
    settings: &BucketOptions,
) -> Result<(B, Options), TierError> {
    let full_name = |name: &str| Some(name.parse::<K>().ok()?.as_ref().to_owned());
    let options = Options::new(variables(prefix), settings, full_name)?;
    let own = settings
        .pairs()
        .flatten()
        .filter_map(|(name, value)| Some((name.trim().to_lowercase().parse().ok()?, value.trim())));
    let builder = own.fold(builder, |builder, (key, value)| {
        set(builder, key, value.to_owned())
    });
    Ok((builder, options))
}

fn variables(prefix: &str) -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .filter(|(name, _)| name.starts_with(prefix))
        .collect()
}

fn boxed(
    store: object_store::Result<impl ObjectStore>,
    options: &Options,
) -> Result<Box<dyn ObjectStore>, TierError> {
    match store {
        Ok(store) => Ok(Box::new(store)),
        Err(error) => Err(invalid(failure::one_line(
            &options.attribute(failure::describe(&error)),
        ))),
    }
}

fn in_cloud(url: &BucketUrl, settings: &BucketOptions) -> Result<Box<dyn ObjectStore>, TierError> {
    if !is_url(&format!("https://host/{}", url.bucket)) {
        return Err(invalid(
            "the bucket's name must consist of letters, digits, dots and hyphens",
        ));
    }
    // Fails only if it is installed already.
    let _ = std::sync::Arc::unwrap_or_clone(ringfence_client::tls::provider()).install_default();
    let retry = RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    };
    match url.scheme {
        "s3" => {
            let (builder, options) = configure(S3::from_env(), S3::with_config, "AWS_", settings)?;
            let builder = builder.with_bucket_name(&url.bucket).with_retry(retry);
            let connector = Connector::new(&options).trusting("AWS_CA_BUNDLE")?;
            boxed(builder.with_http_connector(connector).build(), &options)
        }
        "gs" => {
            let (builder, options) = configure(Gcs::from_env(), Gcs::with_config, "GOOGLE_", settings)?;
            let builder = builder.with_bucket_name(&url.bucket).with_retry(retry);
            boxed(
                builder.with_http_connector(Connector::new(&options)).build(),
                &options,
            )
        }
        "az" => {
            let (builder, options) = configure(Azure::from_env(), Azure::with_config, "AZURE_", settings)?;
            let builder = builder.with_container_name(&url.bucket).with_retry(retry);
            boxed(
                builder.with_http_connector(Connector::new(&options)).build(),
                &options,
            )
        }
        other => unreachable!("{other} is no cloud's scheme"),
    }
}

impl Bucket {
    pub fn open(config: &TierConfig) -> Result<Bucket, TierError> {
        let url = config.url.as_ref().ok_or_else(|| invalid("no bucket is set"))?;
        if url.scheme == "file" {
            return Bucket::in_directory(PathBuf::from("/").join(&url.path));
        }
        Ok(Bucket {
            store: in_cloud(url, &config.options)?,
            root: Path::parse(&url.path).map_err(invalid)?,
            directory: None,
        })
    }

    fn in_directory(path: PathBuf) -> Result<Bucket, TierError> {
        let directory = Directory::open(path.clone())?;
        let store = LocalFileSystem::new_with_prefix(path)
            .map_err(tier_error)?
            .with_fsync(true)
            .with_automatic_cleanup(true);
        Ok(Bucket {
            store: Box::new(store),
            root: Path::default(),
            directory: Some(directory),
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
