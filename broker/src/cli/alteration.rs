//! Sends the alterations of topics that the client library has no method for.

use ringfence_client::{Client, ClientError};
use ringfence_core::metadata::topic::command::{Alteration, MarkEdit, SettingsEdit, TopicCommand};
use ringfence_protocol::native::{Request, Setting};

pub(super) async fn send(client: &Client, topic: &str, alteration: Alteration) -> Result<(), ClientError> {
    let Request::<()>::AlterTopic(request) = TopicCommand::Alter(topic.to_owned(), alteration).into() else {
        unreachable!("an alteration is an AlterTopic request")
    };
    let set = request.set.into_iter().map(|it| (it.key, it.value));
    client.alter_topic(topic, set.collect(), request.unset).await
}

/// Changes a copy's mark, together with one of its settings if that is given.
pub(super) async fn mark(
    client: &Client,
    copy: &str,
    edit: MarkEdit,
    setting: Option<Setting>,
) -> Result<(), ClientError> {
    let edit = SettingsEdit {
        set: setting.into_iter().collect(),
        unset: Vec::new(),
        mark: Some(edit),
    };
    send(client, copy, Alteration::Settings(edit)).await
}
