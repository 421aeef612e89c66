//! The stored form of a [`TopicState`]: most of it is spelled as reserved settings. Protocol version 1 spells it alike.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::state::{Aspect, TopicState};
use crate::TopicId;
use crate::mirror::Mark;
use crate::settings::held::{Cause, HeldChange};
use crate::settings::tier::{BucketId, Limits, TierState};

pub(crate) const TIER: &str = "remote.storage.state";
pub(crate) const SOURCE: &str = "mirror.source";
pub(crate) const PROGRESS: &str = "mirror.progress";
pub(crate) const SHARE_GROUPS: &str = "share.version";

impl Aspect {
    pub(crate) fn of_key(key: &str) -> Aspect {
        match key {
            TIER => Aspect::Tier,
            SOURCE => Aspect::Source,
            PROGRESS => Aspect::Progress,
            SHARE_GROUPS => Aspect::ShareGroups,
            _ => Aspect::Setting(key.to_owned()),
        }
    }

    pub(crate) fn key(&self) -> &str {
        match self {
            Aspect::Setting(key) => key,
            Aspect::Tier => TIER,
            Aspect::Source => SOURCE,
            Aspect::Progress => PROGRESS,
            Aspect::ShareGroups => SHARE_GROUPS,
        }
    }
}

impl TopicState {
    /// Reads the reserved settings, which `take` may remove from the others.
    pub(crate) fn of_settings(mut take: impl FnMut(&str) -> Option<String>) -> TopicState {
        let source = take(SOURCE).and_then(|it| serde_json::from_str(&it).ok());
        let progress = take(PROGRESS).and_then(|it| serde_json::from_str(&it).ok());
        let progress = progress.unwrap_or_default();
        TopicState {
            tier: take(TIER).and_then(|it| parse_tier(&it)).unwrap_or_default(),
            mark: source.map(|source| {
                Box::new(Mark {
                    source,
                    progress,
                    ..Mark::default()
                })
            }),
            has_share_groups: take(SHARE_GROUPS).is_some(),
            ..TopicState::default()
        }
    }

    /// The reserved settings. The rest is stored beside them.
    pub fn settings(&self) -> impl Iterator<Item = (String, String)> + use<> {
        let mark = self.mark.as_deref();
        let progress = mark
            .map(|it| &it.progress)
            .filter(|it| **it != Default::default());
        let tier = Some(self.tier).filter(|it| *it != TierState::default());
        let values = [
            (PROGRESS, progress.map(json)),
            (SOURCE, mark.map(|it| json(&it.source))),
            (TIER, tier.map(|it| spell_tier(it, None))),
            (SHARE_GROUPS, self.has_share_groups.then(|| "1".to_owned())),
        ];
        values
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?)))
    }
}

pub(crate) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("it has only numbers, strings and lists")
}

/// `GENERATION:IS_CREATED[:RESTORED_ID:EPOCH]@TOPIC@BUCKET@REVISION@STAND_INS`, without empty fields at its end. Only a
/// leader's report names its topic.
pub(crate) fn spell_tier(state: TierState, topic: Option<TopicId>) -> String {
    let restored = state.restored.map(|(id, epoch)| format!(":{id}:{epoch}"));
    let fields = [
        topic.map(|it| it.to_string()),
        state.bucket.map(|it| it.to_string()),
        state.revision.map(|it| it.to_string()),
        (state.stand_ins.0 != 0).then(|| state.stand_ins.0.to_string()),
    ];
    let (restored, fields) = (
        restored.unwrap_or_default(),
        fields.map(Option::unwrap_or_default),
    );
    let text = format!(
        "{}:{}{restored}@{}",
        state.generation,
        state.is_created,
        fields.join("@")
    );
    text.trim_end_matches('@').to_owned()
}

pub(crate) fn parse_tier(text: &str) -> Option<TierState> {
    let field = |index| text.split('@').nth(index);
    let mut head = field(0)?.split(':');
    let state = TierState {
        bucket: field(2).and_then(BucketId::parse),
        revision: field(3).and_then(|it| it.parse().ok()),
        stand_ins: Limits(field(4).and_then(|it| it.parse().ok()).unwrap_or(0)),
        generation: head.next()?.parse::<u16>().ok()?.into(),
        is_created: head.next()?.parse().ok()?,
        restored: match head.next() {
            Some(id) => Some((
                TopicId::parse(id)?,
                head.next()?.parse().ok().filter(|epoch| *epoch < 3 << 29)?,
            )),
            None => None,
        },
    };
    head.next().is_none().then_some(state)
}

#[derive(Serialize, Deserialize)]
pub(in crate::settings) struct StoredHeldChange {
    cause: Cause,
    #[serde(default)]
    settings: BTreeMap<String, Option<String>>,
    #[serde(default)]
    deletes_topic: bool,
}

impl From<HeldChange> for StoredHeldChange {
    fn from(mut change: HeldChange) -> StoredHeldChange {
        let tier = change
            .tier
            .map(|it| (TIER.to_owned(), Some(spell_tier(it, None))));
        change.settings.extend(tier);
        StoredHeldChange {
            cause: change.cause,
            settings: change.settings,
            deletes_topic: change.deletes_topic,
        }
    }
}

impl From<StoredHeldChange> for HeldChange {
    fn from(mut stored: StoredHeldChange) -> HeldChange {
        HeldChange {
            cause: stored.cause,
            tier: stored.settings.remove(TIER).and_then(|it| parse_tier(&it?)),
            settings: stored.settings,
            deletes_topic: stored.deletes_topic,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tier_state_keeps_its_released_spellings() {
        const ID: &str = "02020202020202020202020202020202";
        for text in [
            "0:true",
            "3:false",
            "1:true:ID:1000",
            "2:true@@ID",
            "0:true@@@7",
            "0:true:ID:9@@ID@0@5",
        ] {
            let text = text.replace("ID", ID);
            assert_eq!(spell_tier(parse_tier(&text).unwrap(), None), text);
        }
        let report = spell_tier(parse_tier("2:true@@@7").unwrap(), TopicId::parse(ID));
        assert_eq!(report, format!("2:true@{ID}@@7"));
        for text in ["", "1", "1:yes", "1:true:x:1", "70000:true"] {
            assert_eq!(parse_tier(text), None, "{text}");
        }
    }

    #[test]
    fn a_held_end_of_tiering_is_stored_among_the_held_settings() {
        let text = r#"{"cause":"broker_copy","settings":{"remote.storage.enable":null,"remote.storage.state":"1:false"},"deletes_topic":false}"#;
        let held: HeldChange = serde_json::from_str(text).unwrap();
        assert_eq!(
            (held.settings.len(), held.tier.map(|it| it.generation)),
            (1, Some(1))
        );
        assert_eq!(json(&held), text);
    }
}
