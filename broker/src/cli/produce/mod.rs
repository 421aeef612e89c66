//! `ringfence produce`: lines of stdin become records.

mod job;
mod json;
mod lines;
mod options;
mod raw;
mod rules;
mod timestamps;

use std::convert::Infallible;
use std::io::Write;
use std::time::{Duration, Instant};

use ringfence_client::{Producer, ProducerConfig};
use serde_json::json;

use super::output::CliError;
use job::{Job, Summary};
use options::Input;
pub(super) use options::Produce;
use rules::TopicRules;

/// How long records are retried before the error is shown.
const REPORT_AFTER: Duration = Duration::from_secs(5);

impl Produce {
    pub(super) async fn run(self) -> Result<(), CliError> {
        self.check_flags()?;
        let client = self.remote.connect().await?;
        let topic = client.topic(self.topic.as_str()).await?;
        if let Some(index) = self.partition {
            topic.checked_partition(index)?;
        }
        let rules = TopicRules::read(&client, self.topic.as_str(), self.input == Input::Json).await?;
        if rules.replaces_timestamps && self.input == Input::Json {
            self.note("the topic replaces timestamps, because its message.timestamp.type is LogAppendTime");
        }
        let producer = Producer::new(
            &client,
            ProducerConfig {
                acks: self.acks.into(),
                batch_bytes: self.batch_bytes.min(rules.max_batch_bytes),
                linger: Duration::from_millis(self.linger_ms),
                ..ProducerConfig::default()
            },
        )
        .await?
        .compressing(self.compression as u16);
        let id = topic.id;
        let mut job = Job::new(&self, &producer, topic, rules);
        let began = Instant::now();
        let work = async {
            let sent = job.send_all().await;
            // Flush even after an error, so that the summary is accurate.
            let flushed = producer.flush().await;
            sent.and(flushed.map_err(|error| error.to_string()))
        };
        let sent = tokio::select! {
            sent = work => sent,
            never = self.report_retries(&producer) => match never {},
        };
        let summary = job.summary(began.elapsed());
        self.print(&summary)?;
        sent.map_err(|cause| {
            CliError::failed(format!(
                "{cause}; {} record(s) were written",
                summary.acknowledged
            ))
            .naming(id, self.topic.as_str())
        })
    }

    fn check_flags(&self) -> Result<(), CliError> {
        let message = match self.input {
            Input::Text if self.keep_partitions => "--keep-partitions needs --input json",
            Input::Json if self.key_separator.is_some() || self.null_marker.is_some() => {
                "--input json has its own keys and nulls; leave out --key-separator and --null-marker"
            }
            _ => return Ok(()),
        };
        Err(CliError::Usage(message.to_owned()))
    }

    fn unless_null<'a>(&self, field: &'a [u8]) -> Option<&'a [u8]> {
        (self.null_marker.as_deref().map(str::as_bytes) != Some(field)).then_some(field)
    }

    fn note(&self, notice: &str) {
        self.tell("note", notice);
    }

    fn tell(&self, level: &str, notice: &str) {
        if self.remote.json {
            eprintln!("{}", json!({ "notice": notice }));
        } else {
            eprintln!("{level}: {notice}");
        }
    }

    /// Prints the errors that are being retried, whenever the error changes.
    async fn report_retries(&self, producer: &Producer) -> Infallible {
        let mut reported = String::new();
        loop {
            tokio::time::sleep(REPORT_AFTER / 5).await;
            let Some(obstacle) = producer.obstacle(REPORT_AFTER) else {
                continue;
            };
            let obstacle = obstacle.to_string();
            if obstacle != reported {
                if self.remote.json {
                    eprintln!("{}", json!({ "trying_again": obstacle }));
                } else {
                    eprintln!("trying again: {obstacle}");
                }
                reported = obstacle;
            }
        }
    }

    fn print(&self, summary: &Summary) -> Result<(), CliError> {
        let seconds = summary.took.as_secs_f64();
        let megabytes = summary.bytes as f64 / 1e6;
        let rate = megabytes / seconds.max(1e-9);
        let mut err = std::io::stderr().lock();
        if self.remote.json {
            let object = json!({
                "topic": self.topic.as_str(),
                "records": summary.records,
                "acknowledged": summary.acknowledged,
                "blank_lines": summary.blank_lines,
                "bytes": summary.bytes,
                "seconds": seconds,
            });
            writeln!(err, "{object}")?;
        } else {
            let skipped = match summary.blank_lines {
                0 => String::new(),
                count => format!("; {count} blank line(s) skipped"),
            };
            writeln!(
                err,
                "{} of {} records ({megabytes:.1} MB) written to {} in {seconds:.2} s, {rate:.1} MB/s{skipped}",
                summary.acknowledged,
                summary.records,
                self.topic.as_str()
            )?;
        }
        Ok(())
    }
}
