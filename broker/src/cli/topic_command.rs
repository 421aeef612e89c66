//! Sends the topic commands that the client library has no method for.

use ringfence_client::{Client, ClientError};
use ringfence_core::metadata::topic::command::{Alteration, Creation, MarkEdit, SettingsEdit, TopicCommand};
use ringfence_protocol::native::Setting;

pub(super) async fn create(client: &Client, creation: Creation) -> Result<(), ClientError> {
    let command = TopicCommand::Create(creation);
    client
        .topic_command(|protocol| command.to_request(protocol))
        .await
}

/// Fails as the creation would, and creates nothing.
pub(super) async fn check(client: &Client, mut creation: Creation) -> Result<(), ClientError> {
    creation.request.validate_only = true;
    create(client, creation).await
}

pub(super) async fn alter(client: &Client, topic: &str, alteration: Alteration) -> Result<(), ClientError> {
    let command = TopicCommand::Alter(topic.to_owned(), alteration);
    client
        .topic_command(|protocol| command.to_request(protocol))
        .await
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
    alter(client, copy, Alteration::Settings(edit)).await
}
