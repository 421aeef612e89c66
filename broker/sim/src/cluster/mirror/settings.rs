//! The source's retention, which changes, and a mirror and an operator that change the copy's.

use std::collections::BTreeMap;

use ringfence_core::metadata::topic::command::{Alteration, Creation, MarkEdit, SettingsEdit, TopicCommand};
use ringfence_core::mirror::{Mark, Parting};
use ringfence_core::settings::mirrored::SourceSettings;
use ringfence_engine::io::rng::Rng;
use ringfence_protocol::native::Setting;
use ringfence_protocol::origin::Origin;

use super::{NAME, PARTITIONS, TOPIC};
use crate::cluster::{Cluster, load};

const UNLIMITED: &str = "-1";
/// Every record is older than the longest of these.
const LIMITS: [(&str, [&str; 4]); 2] = [
    ("retention.ms", ["1000", "3000", "604800000", UNLIMITED]),
    ("retention.bytes", ["10000", "50000", UNLIMITED, UNLIMITED]),
];

pub(super) struct Settings {
    /// With the origin of each.
    source: BTreeMap<&'static str, (&'static str, Origin)>,
    /// Otherwise the copy keeps everything throughout.
    pub(super) may_expire: bool,
}

impl Settings {
    pub(super) fn new(rng: &mut Rng) -> Settings {
        let own = |value| (value, Origin::Topic);
        let mut settings = Settings {
            source: [
                ("retention.ms", own(UNLIMITED)),
                ("retention.bytes", own(UNLIMITED)),
                ("cleanup.policy", own("delete")),
                ("segment.bytes", own("20000")),
            ]
            .into(),
            may_expire: rng.odds(2, 3),
        };
        if settings.may_expire {
            (0..4).for_each(|_| settings.change_source(rng));
        }
        settings
    }

    fn change_source(&mut self, rng: &mut Rng) {
        let (key, values) = *rng.pick(&LIMITS);
        let origin = *rng.pick(&[Origin::Topic, Origin::Broker, Origin::Default]);
        self.source.insert(key, (rng.pick(&values), origin));
    }

    fn described(&self) -> SourceSettings {
        let all = self.source.iter();
        SourceSettings::new(
            all.map(|(key, (value, origin))| ((*key).to_owned(), (*value).to_owned(), *origin as i8)),
        )
    }

    pub(super) fn act(&mut self, cluster: &mut Cluster, rng: &mut Rng) {
        let (key, _) = *rng.pick(&LIMITS);
        match rng.below(1_500) {
            0..8 => self.change_source(rng),
            // The source keeps everything, whatever its limits say.
            8 => _ = self.source.insert("cleanup.policy", ("", Origin::Topic)),
            9 => alter(cluster, [(key.to_owned(), UNLIMITED.to_owned())], &[], None),
            10 if self.may_expire => alter(cluster, [], &[key], None),
            20..35 => self.follow(cluster),
            _ => {}
        }
    }

    pub(super) fn create_copy(&self, cluster: &mut Cluster) {
        let (described, mut mark) = (self.described(), Mark::default());
        mark.source.settings = described.values();
        described.note_defaults(&mut mark.source, |_| false);
        let all: Vec<_> = described
            .all()
            .iter()
            .map(|(key, value)| (&**key, &**value))
            .collect();
        let creation = Creation {
            mark: Some(Box::new(mark)),
            ..load::topic(NAME, PARTITIONS, &all).into()
        };
        load::administer(
            cluster,
            TopicCommand::Create(creation).to_request(Default::default()),
            TOPIC,
        );
    }

    /// The mirror's next change.
    fn follow(&self, cluster: &mut Cluster) {
        let copy = cluster.topics().into_iter().find(|it| it.id == TOPIC);
        let Some((mut mark, copy)) = copy.and_then(|it| Some((it.state.mark.clone()?, it))) else {
            return;
        };
        let own = copy
            .config
            .overrides()
            .map(|(key, value)| (key.to_owned(), value.to_owned()));
        if let Some(change) = self.described().changes(&mark.source, &own.collect()).first() {
            change.note_in(&mut mark.source);
            let value = change.value.clone().map(|it| (change.key.to_owned(), it));
            alter(cluster, value, &[], Some(MarkEdit::Source(mark.source)));
        }
    }
}

/// The promoted topic keeps what the copy had, so that this can be checked.
pub(super) fn promote(cluster: &mut Cluster, parting: Option<Parting>) {
    let unlimited = LIMITS.map(|(key, _)| (key.to_owned(), UNLIMITED.to_owned()));
    alter(cluster, unlimited, &[], Some(MarkEdit::Promote(parting)));
}

pub(super) fn alter(
    cluster: &mut Cluster,
    set: impl IntoIterator<Item = (String, String)>,
    unset: &[&str],
    mark: Option<MarkEdit>,
) {
    let edit = SettingsEdit {
        set: set
            .into_iter()
            .map(|(key, value)| Setting { key, value })
            .collect(),
        unset: unset.iter().map(|it| (*it).to_owned()).collect(),
        mark,
    };
    let command = TopicCommand::Alter(NAME.to_owned(), Alteration::Settings(edit));
    load::administer(cluster, command.to_request(Default::default()), TOPIC);
}
