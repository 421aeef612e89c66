//! The lag of the groups that this broker coordinates, for `/metrics`.
//!
//! Other brokers hold the log end offsets, so a thread queries them as a client. A scrape shows its last result.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use ringfence_client::executor;
use ringfence_client::groups::{Deliveries, GroupClient, GroupLag};
use ringfence_core::stats::{Kind, ShardStats};

use super::encoding::encode_value;

/// A measurement visits every offset. Groups of more bytes than this are measured only for a while after each scrape.
const ALWAYS_MEASURED_BYTES: u64 = 4 << 20;
const MEASURED_AFTER_SCRAPE: Duration = Duration::from_secs(900);

#[derive(Debug, Default)]
struct State {
    lags: Vec<GroupLag>,
    /// `None` while measuring is turned off.
    unknown: Option<usize>,
    scraped_at: Option<Instant>,
}

impl State {
    /// `None` stands for a measurement that has failed or is outstanding.
    fn set(&mut self, measured: Option<Vec<GroupLag>>) {
        let gaps = |lags: &[GroupLag]| {
            let all = lags.iter().flat_map(|it| it.topics.values());
            all.filter(|lag| lag.is_none()).count()
        };
        self.unknown = Some(measured.as_deref().map_or(1, gaps));
        self.lags = measured.unwrap_or_default();
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct GroupLags(Arc<Mutex<State>>);

impl GroupLags {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Measures until the process ends.
    pub(super) fn start(
        &self,
        client: impl Fn() -> GroupClient + Send + 'static,
        interval: Duration,
        stats: Vec<Arc<ShardStats>>,
    ) -> io::Result<()> {
        let lags = self.clone();
        lags.state().set(None);
        let measure_for_ever = move || loop {
            thread::sleep(interval);
            let has_groups = stats.iter().any(|shard| shard.groups.get() > 0);
            let is_cheap = stats
                .iter()
                .all(|shard| shard.group_memory_bytes.get() <= ALWAYS_MEASURED_BYTES);
            let is_scraped = lags
                .state()
                .scraped_at
                .is_some_and(|at| at.elapsed() < interval + MEASURED_AFTER_SCRAPE);
            let measured = match has_groups {
                true if is_cheap || is_scraped => measure(client())
                    .inspect_err(|error| tracing::warn!(%error, "cannot measure the lag of groups"))
                    .ok(),
                true => None,
                false => Some(Vec::new()),
            };
            lags.state().set(measured);
        };
        thread::Builder::new()
            .name("group-lag".to_owned())
            .spawn(measure_for_ever)
            .map(drop)
    }
}

fn measure(mut client: GroupClient) -> io::Result<Vec<GroupLag>> {
    // The thread inherits the control thread's raised priority, which would delay a shard.
    let _ = rustix::process::setpriority_process(None, 0);
    executor::run(async move { client.lags().await })?.map_err(io::Error::other)
}

impl Collector for GroupLags {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help =
            "Retained records that a group has not committed, by group and topic, on the group's coordinator";
        let mut family = encoder.encode_descriptor("group_lag_records", help, None, MetricType::Gauge)?;
        let mut state = self.state();
        state.scraped_at = Some(Instant::now());
        for listed in &state.lags {
            for (topic, lag) in listed
                .topics
                .iter()
                .filter_map(|(topic, lag)| Some((topic, (*lag)?)))
            {
                let labels = [("group", &*listed.group.group), ("topic", topic)];
                ConstGauge::new(lag).encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "Lags missing from group_lag_records; 1 without a measurement";
        let gauge = encoder.encode_descriptor("group_lag_unknown", help, None, MetricType::Gauge)?;
        if let Some(unknown) = state.unknown {
            encode_value(Kind::Gauge, unknown as u64, gauge)?;
        }
        let lags = &state.lags;
        let in_flight = (
            "share_records_in_flight",
            "Records that the members of a share group have locked",
        );
        encode_deliveries(&mut encoder, lags, in_flight, |it| it.in_flight, ConstGauge::new)?;
        let counter = |count: i64| ConstCounter::new(count.cast_unsigned());
        let redelivered = (
            "share_redelivered_records",
            "Deliveries to a share group after a record's first",
        );
        encode_deliveries(&mut encoder, lags, redelivered, |it| it.redelivered, counter)?;
        let exhausted = (
            "share_delivery_limit_records",
            "Records that a share group skipped at its delivery limit",
        );
        encode_deliveries(
            &mut encoder,
            lags,
            exhausted,
            |it| it.reached_delivery_limit,
            counter,
        )
    }
}

/// An unknown count gets no sample, because a counter that fell to 0 would look like a reset.
fn encode_deliveries<M: EncodeMetric>(
    encoder: &mut DescriptorEncoder<'_>,
    lags: &[GroupLag],
    (name, help): (&str, &str),
    count: fn(&Deliveries) -> Option<i64>,
    metric: fn(i64) -> M,
) -> fmt::Result {
    let help = format!("{help}, by group and topic, on the group's coordinator");
    let mut family = encoder.encode_descriptor(name, &help, None, metric(0).metric_type())?;
    for listed in lags {
        for (topic, deliveries) in &listed.deliveries {
            let Some(count) = count(deliveries) else { continue };
            let labels = [("group", &*listed.group.group), ("topic", topic)];
            metric(count).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use prometheus_client::registry::Registry;
    use ringfence_protocol::kafka::groups::ListedGroup;

    use super::*;

    fn scrape(lags: &GroupLags) -> String {
        let (mut registry, mut page) = (Registry::default(), String::new());
        registry.register_collector(Box::new(lags.clone()));
        prometheus_client::encoding::text::encode(&mut page, &registry).expect("a page");
        page
    }

    fn group(lags: [Option<i64>; 2]) -> GroupLag {
        GroupLag {
            group: ListedGroup::default(),
            topics: ["a", "b"].map(str::to_owned).into_iter().zip(lags).collect(),
            deliveries: BTreeMap::new(),
        }
    }

    #[test]
    fn an_unknown_count_of_deliveries_has_no_sample() {
        let (lags, mut measured) = (GroupLags::default(), group([Some(0), Some(0)]));
        for (topic, count) in [("a", Some(4)), ("b", None)] {
            let deliveries = Deliveries {
                in_flight: count,
                redelivered: count,
                reached_delivery_limit: count,
            };
            measured.deliveries.insert(topic.to_owned(), deliveries);
        }
        lags.state().set(Some(vec![measured]));
        let page = scrape(&lags);
        let samples: Vec<_> = page.lines().filter(|it| it.starts_with("share_")).collect();
        assert_eq!(samples.len(), 3, "{page}");
        assert!(samples.iter().all(|it| it.ends_with(" 4")), "{page}");
    }

    #[test]
    fn a_lag_that_is_left_out_is_counted() {
        let lags = GroupLags::default();
        assert!(!scrape(&lags).contains("\ngroup_lag_unknown "));
        for (measured, unknown) in [
            (Some(vec![group([Some(0), Some(3)])]), 0),
            (Some(vec![group([None, None]), group([Some(1), None])]), 3),
            (None, 1),
            (Some(Vec::new()), 0),
        ] {
            lags.state().set(measured);
            let page = scrape(&lags);
            assert!(
                page.contains(&format!("\ngroup_lag_unknown {unknown}\n")),
                "{page}"
            );
        }
    }
}
