//! Requests about ACLs, users and logins.

use serde_json::{Value, json};

use super::{Generate, Generator};
use crate::connection::{PASSWORD, Request, Sender, USER, plain_token};

pub(super) const GENERATORS: &[(&str, usize, Generate)] = &[
    ("CreateAcls", 6, create_acls),
    ("DeleteAcls", 4, delete_acls),
    ("DescribeAcls", 4, |g, _| filter(g)),
    ("AlterUserScramCredentials", 3, alter_users),
    ("DescribeUserScramCredentials", 2, describe_users),
    ("DescribeClientQuotas", 1, describe_quotas),
    ("SaslHandshake", 3, handshake),
    ("SaslAuthenticate", 1, authenticate),
];

/// In a filter: any resource type, pattern type, operation or permission.
const ANY: i64 = 1;
const TOPIC: i64 = 2;
const GROUP: i64 = 3;
const CLUSTER: i64 = 4;
const TRANSACTIONAL_ID: i64 = 5;
const MATCH: i64 = 2;
const LITERAL: i64 = 3;
const PREFIXED: i64 = 4;
const DENY: i64 = 2;
const ALLOW: i64 = 3;
const ALL: i64 = 2;
const READ: i64 = 3;
const IDEMPOTENT_WRITE: i64 = 12;

/// The superuser sends enough of the requests to keep the state changing.
pub(super) fn sender(g: &mut Generator, api: &str) -> Sender {
    match api {
        "SaslHandshake" => g.mostly(Sender::Newcomer, &[Sender::Superuser]),
        _ if GENERATORS.iter().any(|row| row.0 == api) && g.one_in(2) => Sender::Superuser,
        _ => g.mostly(Sender::Restricted, &[Sender::Superuser]),
    }
}

/// Odd seeds begin with all rights to groups, so that group requests get as far as the checks of their topics.
pub(super) fn first_acls(g: &mut Generator, seed: u64) -> Request {
    let mut creations: Vec<Value> = (0..10).map(|_| acl(g)).collect();
    if seed % 2 == 1 {
        creations.push(json!({
            "ResourceType": GROUP,
            "ResourceName": g.prefix,
            "ResourcePatternType": PREFIXED,
            "Principal": "User:*",
            "Host": "*",
            "Operation": ALL,
            "PermissionType": ALLOW,
        }));
    }
    Request::new("CreateAcls", 3, json!({"Creations": creations}))
}

/// A client that has a share group, but no right on any topic, moves its start. Random requests get that far too rarely.
pub(super) fn reset_without_topic_rights(prefix: &str) -> [Request; 2] {
    let group = format!("{prefix}idle");
    let acl = json!({
        "ResourceType": GROUP, "ResourceName": group, "ResourcePatternType": LITERAL,
        "Principal": "User:*", "Host": "*", "Operation": READ, "PermissionType": ALLOW,
    });
    let topic = json!({"TopicName": format!("{prefix}a"), "Partitions": [{}]});
    let reset = Request::new(
        "AlterShareGroupOffsets",
        0,
        json!({"GroupId": group, "Topics": [topic]}),
    );
    [
        Request::new("CreateAcls", 3, json!({"Creations": [acl]})),
        reset.sent_by(Sender::Restricted),
    ]
}

/// A filter that matches every ACL.
pub(crate) fn any_acl() -> Value {
    json!({
        "ResourceTypeFilter": ANY,
        "ResourceNameFilter": null,
        "PatternTypeFilter": ANY,
        "PrincipalFilter": null,
        "HostFilter": null,
        "Operation": ANY,
        "PermissionType": ANY,
    })
}

/// A resource name and a pattern type.
fn pattern(g: &mut Generator, resource_type: i64) -> (String, i64) {
    let pattern_type = g.pick(&[LITERAL, PREFIXED]);
    let suffix = match resource_type {
        CLUSTER => return ("kafka-cluster".to_owned(), g.mostly(LITERAL, &[PREFIXED])),
        _ if g.one_in(4) => return ("*".to_owned(), g.mostly(LITERAL, &[PREFIXED])),
        GROUP => g.pick(&["", "", "dynamic", "static", "modern", "s"]),
        _ => g.pick(&["", "", "a", "a", "b", "D", "e.2"]),
    };
    (format!("{}{suffix}", g.prefix), pattern_type)
}

fn acl(g: &mut Generator) -> Value {
    let resource_type = g.pick(&[TOPIC, TOPIC, TOPIC, GROUP, GROUP, CLUSTER]);
    let resource_type = g.mostly(resource_type, &[CLUSTER, TRANSACTIONAL_ID]);
    let (name, pattern_type) = pattern(g, resource_type);
    let operation = g.between(READ, IDEMPOTENT_WRITE);
    json!({
        "ResourceType": resource_type,
        "ResourceName": name,
        "ResourcePatternType": pattern_type,
        "Principal": g.mostly(&*format!("User:{USER}"), &["User:*", "User:*", "User:other", "Group:*"]),
        "Host": g.mostly("*", &["127.0.0.1", "127.0.0.2"]),
        "Operation": g.pick(&[operation, operation, operation, operation, READ, ALL]),
        "PermissionType": if g.one_in(6) { DENY } else { ALLOW },
    })
}

fn create_acls(g: &mut Generator, _: i16) -> Value {
    let mut creations: Value = (0..g.between(1, 4)).map(|_| acl(g)).collect();
    g.maybe_repeat(&mut creations);
    if g.one_in(5) {
        // Alone, because Kafka fails the whole request for some of these.
        creations = json!([acl(g)]);
        let (field, value) = g.pick(&[
            ("ResourceName", json!("")),
            ("ResourceType", json!(CLUSTER)),
            ("ResourcePatternType", json!(MATCH)),
            ("Principal", json!(USER)),
            ("Operation", json!(ANY)),
            ("Host", json!("127.0.0.0/8")),
        ]);
        creations[0][field] = value;
    }
    json!({"Creations": creations})
}

fn filter(g: &mut Generator) -> Value {
    let acl = acl(g);
    let mut filter = any_acl();
    for (field, source) in [
        ("ResourceTypeFilter", "ResourceType"),
        ("ResourceNameFilter", "ResourceName"),
        ("PrincipalFilter", "Principal"),
        ("HostFilter", "Host"),
        ("Operation", "Operation"),
        ("PermissionType", "PermissionType"),
    ] {
        if g.one_in(2) {
            filter[field] = acl[source].clone();
        }
    }
    filter["PatternTypeFilter"] = json!(g.between(ANY, PREFIXED));
    filter
}

fn delete_acls(g: &mut Generator, _: i16) -> Value {
    let mut filters: Value = (0..g.pick(&[1, 1, 2])).map(|_| filter(g)).collect();
    g.maybe_repeat(&mut filters);
    json!({"Filters": filters})
}

fn user(g: &mut Generator) -> String {
    let letter = g.pick(&["u", "v", "w"]);
    g.mostly(format!("{}{letter}", g.prefix), &[String::new()])
}

/// A user keeps to one mechanism, because Ringfence changes a user's two credentials together on purpose.
fn credential(g: &mut Generator) -> Value {
    let name = user(g);
    let mechanism = if name.ends_with('u') { 1 } else { 2 };
    json!({"Name": name, "Mechanism": g.mostly(mechanism, &[0, 3])})
}

fn upsertion(g: &mut Generator) -> Value {
    let mut credential = credential(g);
    let hash_bytes = if credential["Mechanism"] == 2 { 64 } else { 32 };
    credential["Iterations"] = json!(g.pick(&[4_096, 4_096, 8_192, 16_384, 4_095, 16_385]));
    credential["Salt"] = json!(vec![1; 16]);
    credential["SaltedPassword"] = json!(vec![2; hash_bytes]);
    credential
}

fn alter_users(g: &mut Generator, _: i16) -> Value {
    let deletions: Value = (0..g.between(0, 1)).map(|_| credential(g)).collect();
    let upsertions: Value = (0..g.between(0, 2)).map(|_| upsertion(g)).collect();
    json!({"Deletions": deletions, "Upsertions": upsertions})
}

fn describe_users(g: &mut Generator, _: i16) -> Value {
    let users: Value = (0..g.between(0, 3)).map(|_| json!({"Name": user(g)})).collect();
    // Never null: Kafka 4.4 does not respond when it denies that.
    json!({"Users": g.mostly(users, &[json!([])])})
}

fn describe_quotas(g: &mut Generator, _: i16) -> Value {
    json!({"Components": [{"EntityType": "user", "Match": USER}], "Strict": g.one_in(2)})
}

fn handshake(g: &mut Generator, _: i16) -> Value {
    json!({"Mechanism": g.mostly("PLAIN", &["SCRAM-SHA-256", "GSSAPI", ""])})
}

fn authenticate(g: &mut Generator, _: i16) -> Value {
    let acts_as = g.mostly("", &[USER, "other"]);
    plain_token(
        acts_as,
        g.mostly(USER, &["other", ""]),
        g.pick(&[PASSWORD, PASSWORD, "wrong", ""]),
    )
}

/// The request that follows an accepted handshake.
pub(super) fn login(g: &mut Generator) -> Request {
    let version = g.pick(&[0, 1, 2]);
    Request::new("SaslAuthenticate", version, authenticate(g, version)).sent_by(Sender::Newcomer)
}
