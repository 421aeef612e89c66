//! What the native APIs whose messages are JSON need of a client.

use std::io::ErrorKind;

use ringfence_harness::acl::Operation::{Alter, AlterConfigs, Describe};
use ringfence_harness::acl::Resource::Cluster;
use ringfence_harness::native::Native;

use super::row::Row;

const BALANCE: u8 = 67;
const TRAFFIC: u8 = 68;
const SCENARIO: u8 = 69;
const HELD_DEFAULTS: u8 = 74;
pub(super) const APIS: [u8; 4] = [BALANCE, TRAFFIC, SCENARIO, HELD_DEFAULTS];

/// An API and its request.
pub(super) type Call = (u8, &'static str);

pub(super) fn send(client: &mut Native, &(api, request): &Call) -> String {
    match client.exchange_json(api, request) {
        // The text of the decoded refusal.
        Err(error) if error.kind() == ErrorKind::Other => error.to_string(),
        result => format!("{result:?}"),
    }
}

/// For a cluster of one broker, which can be neither emptied nor drained.
pub(super) fn all() -> Vec<Row<Call>> {
    let command = |request| Row::new((BALANCE, request)).needs(Alter, Cluster);
    vec![
        Row::new((TRAFFIC, "{}")).needs(Describe, Cluster),
        Row::new((BALANCE, r#"{"command": "status"}"#)).needs(Describe, Cluster),
        command(r#"{"command": "decommission", "node": 1, "force": false}"#).then("InvalidRequest"),
        command(r#"{"command": "cancel_decommission", "node": 1}"#),
        command(r#"{"command": "drain", "node": 1, "force": false}"#).then("InvalidRequest"),
        command(r#"{"command": "cancel_drain", "node": 1}"#),
        command(r#"{"command": "rebalance"}"#),
        command(r#"{"command": "cancel_rebalance"}"#),
        Row::new((HELD_DEFAULTS, r#""discard""#)).needs(AlterConfigs, Cluster),
        Row::new((SCENARIO, r#""list""#)).needs(Describe, Cluster),
        Row::new((SCENARIO, r#"{"start": {"scenario": "disconnect"}}"#)).needs(Alter, Cluster),
        Row::new((SCENARIO, r#"{"local": {"clear": {"restart": false}}}"#)).needs(Alter, Cluster),
        Row::new((SCENARIO, r#"{"clear": {"restart": false}}"#)).needs(Alter, Cluster),
    ]
}
