//! What a log knows of its topic's tiering.

use crate::formats::remote_span::RemoteSpan;

/// A log's recorded span, and whether its topic is tiered now.
#[derive(Debug, Default)]
pub(crate) struct Tiering {
    pub(crate) generation: Option<u32>,
    pub(crate) recorded: Option<Box<RemoteSpan>>,
}

impl Tiering {
    #[inline]
    pub(crate) fn span(&self) -> Option<RemoteSpan> {
        let generation = self.generation?;
        let recorded = self.recorded.as_deref().filter(|it| it.generation == generation);
        Some(recorded.copied().unwrap_or(RemoteSpan {
            generation,
            ..RemoteSpan::default()
        }))
    }
}
