//! The figures of a running mirror, for `/metrics` and the progress line.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use ringfence_client::executor::spawn_local;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use super::partition::{Running, Shared};
use crate::cli::wall_clock_ms;

const MAX_CONNECTIONS: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(5);
const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

struct Figures {
    /// `None` if that of any partition is unknown.
    lag: Option<u64>,
    behind_seconds: i64,
    stopped: usize,
}

impl Figures {
    fn of<'a>(partitions: impl Iterator<Item = &'a Running> + Clone) -> Figures {
        let (now_ms, copiers) = (wall_clock_ms(), partitions.map(|it| it.partition.copier.borrow()));
        Figures {
            lag: copiers.clone().map(|it| it.lag(now_ms)).sum(),
            behind_seconds: copiers
                .clone()
                .map(|it| (now_ms - it.complete_ms()) / 1000)
                .max()
                .unwrap_or(0),
            stopped: copiers.filter(|it| it.stop().is_some()).count(),
        }
    }
}

/// Each with its help.
type TopicGauge = (&'static str, &'static str, fn(&Figures) -> Option<i64>);

const TOPIC_GAUGES: [TopicGauge; 3] = [
    (
        "lag_records",
        "Offsets that the source has beyond the copy; absent while that is unknown",
        |it| it.lag.map(u64::cast_signed),
    ),
    (
        "lag_seconds",
        "Time since the copy was last complete, or since it began",
        |it| Some(it.behind_seconds),
    ),
    ("stopped_partitions", "Partitions that are not copied", |it| {
        Some(it.stopped as i64)
    }),
];

fn page(shared: &Shared) -> String {
    let (mut registry, partitions) = (
        Registry::with_prefix("ringfence_mirror"),
        shared.partitions.borrow(),
    );
    let figures: Vec<_> = partitions
        .iter()
        .map(|(name, it)| (name, Figures::of(it.iter())))
        .collect();
    for (name, help, value) in TOPIC_GAUGES {
        let family = Family::<[(&str, String); 1], Gauge>::default();
        for (topic, value) in figures
            .iter()
            .filter_map(|(topic, it)| Some((*topic, value(it)?)))
        {
            family.get_or_create(&[("topic", topic.clone())]).set(value);
        }
        registry.register(name, help, family);
    }
    let gaps = Family::<[(&str, String); 1], Gauge>::default();
    for (kind, count) in &*shared.unprotected.borrow() {
        let name = serde_json::to_value(kind)
            .ok()
            .and_then(|it| Some(it.as_str()?.to_owned()));
        gaps.get_or_create(&[("kind", name.unwrap_or_default())])
            .set(*count);
    }
    registry.register(
        "gaps",
        "What is selected and not known to be protected, by kind; `mirror status` names it",
        gaps,
    );
    let troubles = ConstGauge::new(shared.log.troubles() as i64);
    registry.register(
        "errors",
        "Topics, brokers and tasks whose last attempt failed; the log names them",
        troubles,
    );
    registry.register(
        "copied_bytes",
        "Bytes that were imported",
        ConstCounter::new(shared.copied_bytes.get()),
    );
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).expect("a string takes all");
    text
}

pub(super) async fn serve(listener: TcpListener, shared: Rc<Shared>) {
    let room = std::sync::Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(permit) = room.clone().acquire_owned().await {
        let Some((stream, _)) = shared.log.note("the metrics port", listener.accept().await) else {
            tokio::time::sleep(TIMEOUT).await;
            continue;
        };
        let shared = Rc::clone(&shared);
        let service = service_fn(move |request| {
            let (status, text) = match request.uri().path() {
                "/metrics" => (StatusCode::OK, page(&shared)),
                _ => (StatusCode::NOT_FOUND, "only /metrics is served\n".to_owned()),
            };
            let response = Response::builder()
                .status(status)
                .header(header::CONTENT_TYPE, CONTENT_TYPE);
            std::future::ready(Ok::<_, Infallible>(
                response
                    .body(Full::new(Bytes::from(text)))
                    .expect("its header is valid"),
            ))
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        spawn_local(async move {
            _ = tokio::time::timeout(TIMEOUT, connection).await;
            drop(permit);
        });
    }
}

pub(super) async fn show_progress(shared: Rc<Shared>) {
    loop {
        let before = shared.copied_bytes.get();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let partitions = shared.partitions.borrow();
        let (figures, megabytes) = (
            Figures::of(partitions.values().flatten()),
            (shared.copied_bytes.get() - before) as f64 / 1e6,
        );
        let lag = figures.lag.map_or("unknown".to_owned(), |it| it.to_string());
        shared.log.show_progress(format!(
            "{} topic(s), lag {lag}, {megabytes:.1} MB/s, {} partition(s) stopped, {} error(s)",
            partitions.len(),
            figures.stopped,
            shared.log.troubles()
        ));
    }
}
