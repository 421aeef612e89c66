//! Topic commands in protocol version 1. All but an operator's settings travel as reserved settings of CreateTopic and AlterTopic.

use ringfence_protocol::native::{AlterTopic, CreateTopic, Refusal, Request, Setting, TopicInfo};
use serde::de::DeserializeOwned;

use crate::metadata::topic::command::{
    Alteration, Creation, HeldDecision, MarkEdit, SettingsEdit, TopicCommand,
};
use crate::settings::TopicState;
use crate::settings::stored::{PROGRESS, SHARE_GROUPS, SOURCE, TIER, json, parse_tier, spell_tier};
use crate::{TopicId, WireError};

/// The values of these three begin with the topic's id.
const CONFIRM: &str = "recovery.confirm";
const DISCARD: &str = "recovery.discard";
const KEEP: &str = "recovery.keep";
const TAIL: &str = "remote.storage.tail";
const ALONE: [&str; 6] = [CONFIRM, DISCARD, KEEP, TAIL, TIER, SHARE_GROUPS];

fn reserved(key: &str) -> Refusal {
    let message = format!("only Ringfence itself sets {key}; leave it out");
    Refusal::because(WireError::InvalidConfig, message)
}

/// Removes a setting, and returns its value.
pub(super) fn take(settings: &mut Vec<Setting>, key: &str) -> Option<String> {
    let taken = settings.extract_if(.., |it| it.key == key);
    taken.last().map(|it| it.value)
}

fn take_parsed<T>(
    settings: &mut Vec<Setting>,
    key: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Refusal> {
    let parsed = take(settings, key).map(|text| parse(&text).ok_or_else(|| reserved(key)));
    parsed.transpose()
}

fn parse_json<T: DeserializeOwned>(text: &str) -> Option<T> {
    serde_json::from_str(text).ok()
}

pub(in crate::wire) fn settings_of(state: &TopicState) -> impl Iterator<Item = Setting> + use<> {
    state.settings().map(|(key, value)| Setting { key, value })
}

pub(in crate::wire) fn state_of(topic: &TopicInfo) -> TopicState {
    TopicState::of_settings(|key| Some(topic.settings.iter().find(|it| it.key == key)?.value.clone()))
}

pub(in crate::wire) fn decode_creation(mut request: CreateTopic) -> Result<Creation, Refusal> {
    let settings = &mut request.settings;
    take_parsed(settings, SHARE_GROUPS, |_| None::<()>)?;
    let restored = take_parsed(settings, TIER, parse_tier)?;
    let source = take_parsed(settings, SOURCE, parse_json)?;
    let progress = take_parsed(settings, PROGRESS, parse_json)?.unwrap_or_default();
    Ok(Creation {
        request,
        restored,
        mark: source.map(|source| {
            Box::new(crate::mirror::Mark {
                source,
                progress,
                ..Default::default()
            })
        }),
    })
}

pub(in crate::wire) fn decode_alteration(
    AlterTopic {
        name,
        mut set,
        mut unset,
    }: AlterTopic,
) -> Result<TopicCommand, Refusal> {
    if let Some(Setting { key, value }) = set.iter().find(|it| ALONE.contains(&&*it.key)) {
        let command = decode_alone(name, key, value).filter(|_| set.len() == 1 && unset.is_empty());
        return command.ok_or_else(|| reserved(key));
    }
    let edits = [
        unset
            .iter()
            .any(|key| key == SOURCE)
            .then_some(MarkEdit::Promote(None)),
        take_parsed(&mut set, SOURCE, parse_json)?.map(MarkEdit::Source),
        take_parsed(&mut set, PROGRESS, parse_json)?.map(MarkEdit::Progress),
    ];
    let mut edits = edits.into_iter().flatten();
    let (mark, None) = (edits.next(), edits.next()) else {
        return Err(reserved(SOURCE));
    };
    // A broker that replaces all of a topic's settings names the tier state among them.
    unset.retain(|key| ![SOURCE, PROGRESS, TIER].contains(&&**key));
    Ok(TopicCommand::Alter(
        name,
        Alteration::Settings(SettingsEdit { set, unset, mark }),
    ))
}

fn decode_alone(name: String, key: &str, value: &str) -> Option<TopicCommand> {
    let (id, rest) = value.split_once(' ').unwrap_or((value, ""));
    let held = |decision| Some(Alteration::Held(TopicId::parse(id)?, decision));
    let alteration = match key {
        TAIL => return Some(TopicCommand::ReportTail(name, parse_json(value)?)),
        TIER => Alteration::ReportTier(TopicId::parse(value.split('@').nth(1)?)?, parse_tier(value)?),
        SHARE_GROUPS => (value == "1").then_some(Alteration::EnableShareGroups)?,
        CONFIRM => held(HeldDecision::Confirm)?,
        DISCARD => held(HeldDecision::Discard)?,
        _ => held(HeldDecision::Keep(parse_json(rest)?))?,
    };
    Some(TopicCommand::Alter(name, alteration))
}

pub(in crate::wire) fn can_encode(command: &TopicCommand) -> bool {
    !matches!(
        command.mark_edit(),
        Some(MarkEdit::Tails(..) | MarkEdit::Reverse(..))
    )
}

pub(in crate::wire) fn encode<B>(command: TopicCommand) -> Request<B> {
    match command {
        TopicCommand::Create(Creation {
            mut request,
            restored,
            mark,
        }) => {
            let tier = restored.unwrap_or_default();
            request.settings.extend(settings_of(&TopicState {
                tier,
                mark,
                ..TopicState::default()
            }));
            Request::CreateTopic(request)
        }
        TopicCommand::Grow(request) => Request::AddPartitions(request),
        TopicCommand::Alter(name, alteration) => Request::AlterTopic(encode_alteration(name, alteration)),
        TopicCommand::Delete(request) => Request::DeleteTopic(request),
        TopicCommand::ReportTail(name, report) => Request::AlterTopic(alone(name, TAIL, json(&report))),
    }
}

fn setting(key: &str, value: String) -> Setting {
    let key = key.to_owned();
    Setting { key, value }
}

fn alone(name: String, key: &str, value: String) -> AlterTopic {
    AlterTopic {
        name,
        set: vec![setting(key, value)],
        unset: Vec::new(),
    }
}

fn encode_alteration(name: String, alteration: Alteration) -> AlterTopic {
    match alteration {
        Alteration::Settings(SettingsEdit {
            mut set,
            mut unset,
            mark,
        }) => {
            match mark {
                Some(MarkEdit::Source(source)) => set.push(setting(SOURCE, json(&source))),
                Some(MarkEdit::Progress(progress)) => set.push(setting(PROGRESS, json(&progress))),
                Some(MarkEdit::Report(_, new)) => set.push(setting(PROGRESS, json(&new.0))),
                Some(MarkEdit::Promote(_)) => unset.extend([SOURCE, PROGRESS].map(str::to_owned)),
                Some(MarkEdit::Tails(..) | MarkEdit::Reverse(..)) => unreachable!("see `can_encode`"),
                None => {}
            }
            AlterTopic { name, set, unset }
        }
        Alteration::Held(id, HeldDecision::Confirm) => alone(name, CONFIRM, id.to_string()),
        Alteration::Held(id, HeldDecision::Discard) => alone(name, DISCARD, id.to_string()),
        Alteration::Held(id, HeldDecision::Keep(newer)) => {
            alone(name, KEEP, format!("{id} {}", json(&newer)))
        }
        Alteration::ReportTier(id, state) => alone(name, TIER, spell_tier(state, Some(id))),
        Alteration::EnableShareGroups => alone(name, SHARE_GROUPS, "1".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const ID: &str = "03030303030303030303030303030303";
    const PROGRESS_JSON: &str = r#"{"created_ms":1,"since_ms":2,"caught_up":3,"due_ms":4,"stopped":[]}"#;

    fn request(set: &[(&str, &str)], unset: &[&str]) -> AlterTopic {
        AlterTopic {
            name: "t".to_owned(),
            set: set
                .iter()
                .map(|(key, value)| setting(key, value.replace("ID", ID)))
                .collect(),
            unset: unset.iter().map(|key| (*key).to_owned()).collect(),
        }
    }

    #[test]
    fn each_command_keeps_its_released_spelling() {
        for request in [
            request(&[("retention.ms", "1")], &["segment.ms"]),
            request(&[("recovery.confirm", "ID")], &[]),
            request(&[("recovery.discard", "ID")], &[]),
            request(&[("recovery.keep", r#"ID {"retention.ms":"-1"}"#)], &[]),
            request(&[("remote.storage.state", "2:true@ID@ID@7@1")], &[]),
            request(
                &[(
                    "remote.storage.tail",
                    r#"{"closing":{"term":1,"count":2},"settled":[3],"is_uploading":true}"#,
                )],
                &[],
            ),
            request(&[("share.version", "1")], &[]),
            request(&[("retention.ms", "1"), ("mirror.progress", PROGRESS_JSON)], &[]),
            request(&[], &["mirror.source", "mirror.progress"]),
        ] {
            let command = decode_alteration(request.clone()).unwrap();
            if let TopicCommand::Alter(_, Alteration::Settings(edit)) = &command {
                assert!(edit.set.iter().all(|it| it.key == "retention.ms"), "{edit:?}");
            }
            assert_matches!(encode::<()>(command), Request::AlterTopic(it) if it == request);
        }
    }

    #[test]
    fn a_reserved_setting_that_no_broker_would_send_is_refused() {
        for request in [
            request(&[("recovery.confirm", "t")], &[]),
            request(&[("recovery.confirm", "ID"), ("retention.ms", "1")], &[]),
            request(&[("recovery.keep", "ID")], &[]),
            request(&[("remote.storage.state", "9:true")], &[]),
            request(&[("mirror.source", "{}")], &[]),
            request(&[("mirror.progress", PROGRESS_JSON)], &["mirror.source"]),
        ] {
            let refusal = decode_alteration(request).unwrap_err();
            assert_eq!(refusal.error, Some(WireError::InvalidConfig));
        }
    }
}
