//! The topics that `ringfence dev` starts with.

use std::time::{Duration, Instant};

use ringfence_client::{Client, ClientConfig, ClientError, NewTopic};

use super::broker::Addresses;
use crate::cli::output::CliError;

const POLL: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn parse(text: &str) -> Result<NewTopic, &'static str> {
    let (name, partitions) = match text.split_once(':') {
        Some((name, count)) => (
            name,
            count
                .parse()
                .ok()
                .filter(|count| *count > 0)
                .ok_or("expected a number of partitions after the colon")?,
        ),
        None => (text, 0),
    };
    Ok(NewTopic {
        name: name.to_owned(),
        partitions,
        replication_factor: 0,
        assignment: Vec::new(),
        settings: Vec::new(),
    })
}

/// Returns when every broker knows all the others, and the topics.
pub(super) async fn create(brokers: &[Addresses], topics: &[NewTopic]) -> Result<(), CliError> {
    let mut clients = Vec::new();
    for broker in brokers.iter().filter(|_| brokers.len() > 1 || !topics.is_empty()) {
        let client = Client::connect(ClientConfig::new(&broker.native.to_string())).await?;
        until(async || Ok(client.brokers().await?.len() == brokers.len())).await?;
        clients.push(client);
    }
    for topic in topics {
        clients[0].create_topic(topic.clone()).await.map_err(|error| {
            CliError::failed(format!("cannot create the topic {:?}: {error}", topic.name))
        })?;
    }
    for (client, last) in clients.iter().filter_map(|client| Some((client, topics.last()?))) {
        until(async || Ok(client.describe_topic(&last.name).await.is_ok())).await?;
    }
    Ok(())
}

async fn until(is_met: impl AsyncFn() -> Result<bool, ClientError>) -> Result<(), CliError> {
    let deadline = Instant::now() + TIMEOUT;
    while !is_met().await? {
        if Instant::now() > deadline {
            return Err(CliError::failed(
                "the brokers did not form a cluster; RINGFENCE_LOG=info shows their logs",
            ));
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
