//! The names that a command acts on: one or several, as arguments or after `--topic`.

use std::collections::BTreeSet;

use clap::Args;
use ringfence_protocol::topic_name::{check_topic_name, is_internal_topic};

use super::groups::printable;
use super::output::{self, CliError, Done};

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(super) struct TopicName {
    /// The topic
    #[arg(value_name = "TOPIC")]
    name: Option<String>,
    /// The topic, as Kafka's tools take it
    #[arg(long, short)]
    topic: Option<String>,
}

impl TopicName {
    pub(super) fn as_str(&self) -> &str {
        self.name.as_deref().or(self.topic.as_deref()).unwrap_or_default()
    }
}

#[derive(Debug, Args)]
#[group(id = "topics", required = true, multiple = false)]
pub(super) struct TopicNames {
    /// One or more topics
    #[arg(value_name = "TOPIC")]
    names: Vec<String>,
    /// A topic, as Kafka's tools take it; may be repeated
    #[arg(long, short)]
    topic: Vec<String>,
}

impl TopicNames {
    /// A stray word, such as a setting without its `--config`, stops the command before it changes anything.
    pub(super) fn checked(&self) -> Result<Vec<String>, CliError> {
        let names = [self.names.as_slice(), &self.topic].concat();
        for name in names
            .iter()
            .filter(|it| names.len() > 1 && !is_internal_topic(it))
        {
            check_topic_name(name).map_err(|error| {
                CliError::Usage(format!(
                    "'{}' is no topic name, so nothing was done: {error}; an option takes one value and may be repeated",
                    printable(name)
                ))
            })?;
        }
        Ok(names)
    }
}

#[derive(Debug, Args)]
pub(super) struct Partitions {
    /// Only these partitions of the topic; may be repeated [default: all]
    #[arg(long, short, alias = "partitions", value_name = "P")]
    #[arg(value_delimiter = ',', requires = "topic")]
    pub(super) partition: Vec<u32>,
}

/// Acts once on each name and prints the results, in JSON as an array if there are several names.
/// Neither a failure nor a closed output keeps the other names from their turn.
pub(super) async fn for_each(
    names: &[String],
    as_json: bool,
    mut act: impl AsyncFnMut(&str) -> Result<Done, CliError>,
) -> Result<(), CliError> {
    let (mut seen, mut objects, mut failed, mut printed) = (BTreeSet::new(), Vec::new(), Vec::new(), Ok(()));
    for name in names.iter().filter(|name| seen.insert(*name)) {
        match act(name).await {
            result if names.len() == 1 => return result?.print(as_json),
            Ok(done) if as_json => objects.push(done.object),
            Ok(done) => printed = printed.and_then(|()| done.print(false)),
            Err(CliError::Failed(why)) => {
                eprintln!("error: {}: {}", printable(name), output::escaped(why.as_bytes()));
                failed.push(printable(name));
            }
            Err(other) => return Err(other),
        }
    }
    if as_json {
        printed = output::json(&objects);
    }
    match failed.len() {
        0 => printed,
        count => Err(CliError::failed(format!(
            "{count} of {} failed: {}",
            seen.len(),
            failed.join(", ")
        ))),
    }
}
