//! Collects what a start would log as warnings, for commands that have no log.

use std::fmt::Debug;
use std::sync::mpsc::{Sender, channel};

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// The result of `work`, and the messages of its warnings.
pub(super) fn collect<T>(work: impl FnOnce() -> T) -> (T, Vec<String>) {
    let (sender, messages) = channel();
    let result =
        tracing::subscriber::with_default(tracing_subscriber::registry().with(Collector(sender)), work);
    (result, messages.try_iter().collect())
}

struct Collector(Sender<String>);

impl<S: Subscriber> Layer<S> for Collector {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if *event.metadata().level() == Level::WARN && field.name() == "message" {
                // The receiver outlives the work.
                let _ = self.0.send(format!("{value:?}"));
            }
        });
    }
}
