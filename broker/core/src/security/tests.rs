//! Tests and fuzzing of SASL and the authorizer.

use std::sync::{Arc, LazyLock};

use base64::prelude::{BASE64_STANDARD, Engine};
use proptest::prelude::*;
use ringfence_protocol::acl::*;
use ringfence_protocol::exchange::{Client, Login, SaslError};
use ringfence_protocol::sasl::{Hash, Mechanism};
use ringfence_protocol::scram::Verifier;

use super::acl::*;
use super::sasl::*;
use super::state::{Write, write_acl, write_user};
use super::*;
use crate::MonoTime;
use crate::metadata::{Version, Versioned};

fn state_of(writes: impl IntoIterator<Item = Write>) -> SecurityState {
    let records = writes.into_iter().map(|(key, value)| {
        (
            key,
            Versioned {
                version: Version(1),
                value: value.unwrap(),
            },
        )
    });
    SecurityState::from_records(&records.collect::<Vec<_>>()).unwrap()
}

// The test vector of RFC 7677.
const FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
const NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const FINAL: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
static USERS: LazyLock<SecurityState> = LazyLock::new(|| {
    let (hash, salt) = (
        Hash::Sha256,
        BASE64_STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap(),
    );
    let user = write_user(
        "user",
        hash,
        Some(Verifier::new(
            hash,
            salt.clone(),
            4096,
            &hash.salted("pencil", &salt, 4096),
        )),
    );
    state_of(
        Hash::ALL
            .map(|hash| write_user("a,=2Cb", hash, Some(Verifier::of_password(hash, "pä ss"))))
            .into_iter()
            .chain([user]),
    )
});

fn exchange(first: &[u8], nonce: &str, last: &[u8]) -> Result<String, SaslError> {
    let ServerStep::Continue(server, _) =
        challenge(&USERS, Hash::Sha256, &String::from_utf8_lossy(first), nonce)?
    else {
        panic!("no challenge")
    };
    let ServerStep::Done { token, .. } = server.step(&USERS, last)? else {
        panic!("no end")
    };
    Ok(token)
}

#[test]
fn the_rfcs_exchange_succeeds_and_cannot_be_replayed() {
    assert_eq!(
        exchange(FIRST.as_bytes(), NONCE, FINAL.as_bytes()).unwrap(),
        "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
    );
    assert_eq!(
        exchange(FIRST.as_bytes(), "other", FINAL.as_bytes()),
        Err(SaslError::Nonce)
    );
}

fn log_in(mechanism: Mechanism, user: &str, password: &str) -> Result<String, SaslError> {
    let login = Login {
        mechanism,
        user: user.into(),
        password: password.into(),
    };
    let (mut client, mut server, mut token) = (Client::Start, Server::First(mechanism), String::new());
    loop {
        match server.step(&USERS, client.step(&login, token.as_bytes())?.unwrap().as_bytes())? {
            ServerStep::Continue(next, challenge) => (server, token) = (next, challenge),
            ServerStep::Validate(_) => panic!("a password is no token"),
            ServerStep::Check(check) => return check.run().ok_or(SaslError::Credentials),
            ServerStep::Done { user, token } => return client.step(&login, token.as_bytes()).map(|_| user),
        }
    }
}

#[test]
fn unknown_users_and_wrong_passwords_fail_alike() {
    for mechanism in Mechanism::WITH_PASSWORD {
        assert_eq!(log_in(mechanism, "a,=2Cb", "pä ss").as_deref(), Ok("a,=2Cb"));
        assert_eq!(log_in(mechanism, "a,=2Cb", "pass"), Err(SaslError::Credentials));
        assert_eq!(log_in(mechanism, "nobody", ""), Err(SaslError::Credentials));
    }
}

fn mutated(text: &'static str) -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![any::<u8>(), prop::sample::select(b",=\0nrpcaymi".to_vec())];
    prop::collection::vec(
        (0..=text.len(), 0..9usize, prop::collection::vec(byte, 0..4)),
        0..4,
    )
    .prop_map(move |edits| {
        let mut bytes = text.as_bytes().to_vec();
        for (at, removed, inserted) in edits {
            bytes.splice(at.min(bytes.len())..(at + removed).min(bytes.len()), inserted);
        }
        bytes
    })
}

fn any_acl() -> impl Strategy<Value = Acl> {
    (
        "[aä]{1,2}|\\*",
        LITERAL..=PREFIXED,
        "User:[uv*]",
        "10\\.0\\.0\\.([12]|[02]/31)|\\*",
        2..9i8,
        DENY..=ALLOW,
    )
        .prop_map(
            |(name, pattern_type, principal, host, operation, permission)| Acl {
                resource_type: 2,
                name,
                pattern_type,
                principal,
                host,
                operation,
                permission,
            },
        )
}

proptest! {
    #[test]
    fn fuzz_sasl_server(first in mutated(FIRST), last in mutated(FINAL), plain in mutated("user\0user\0pencil")) {
        let is_genuine = first == FIRST.as_bytes() && last == FINAL.as_bytes();
        prop_assert_eq!(exchange(&first, NONCE, &last).is_ok(), is_genuine);
        let step = Server::First(Mechanism::Plain).step(&USERS, &plain);
        prop_assert!(matches!(step, Err(_) | Ok(ServerStep::Check(_))));
    }

    #[test]
    fn fuzz_sasl_client(first in mutated("r=ab,s=AAAA,i=409"), last in mutated("v=AAAA")) {
        let login = Login { mechanism: Mechanism::Scram(Hash::Sha256), user: "u".into(), password: "p".into() };
        let mut client = Client::SentFirst { hash: Hash::Sha256, nonce: "a".into(), bare: String::new() };
        prop_assert_ne!(client.step(&login, &first), Ok(None));
        let mut client = Client::SentProof { signature: vec![1; 32] };
        prop_assert!(client.step(&login, &last).is_err());
    }

    #[test]
    fn the_index_decides_like_a_scan(acls in prop::collection::vec(any_acl(), 0..20), topic in "[aä]{1,3}", open: bool) {
        let settings = [("authorizer.class.name", "StandardAuthorizer".into()), ("allow.everyone.if.no.acl.found", open.to_string())];
        let mut authorizer = Authorizer::new(&crate::settings::Config::of(&settings.map(|(key, value)| (key.to_owned(), value)).into()), Arc::default()).unwrap();
        let caller = Arc::new(Caller { principal: "User:u".into(), alias: None, address: [10, 0, 0, 1].into(), listener: 0, is_broker: false });
        prop_assert!(!Access::new(Some(&authorizer), &caller, MonoTime::ZERO).sees(&topic), "nothing is allowed before the ACLs are known");
        authorizer.update(&Arc::new(state_of(acls.iter().map(|acl| write_acl(acl, Some(Default::default()))))));
        let listed: Vec<_> = acls.iter().filter(|acl| acl.matches(&topic)).collect();
        for &operation in ResourceType::Topic.operations() {
            let own = listed.iter().filter(|acl| acl.principal != "User:v" && !acl.host.starts_with("10.0.0.2") && acl.covers(operation));
            let expected = own.map(|acl| acl.permission).min() == Some(ALLOW) || (open && listed.is_empty());
            prop_assert_eq!(Access::new(Some(&authorizer), &caller, MonoTime::ZERO).topic(operation, &topic), expected);
        }
    }
}

#[test]
fn logging_is_bounded() {
    let budget = LogBudget::default();
    assert_eq!((0..20_000).filter(|ms| budget.take(ms * 1_000_000)).count(), 20);
}

#[test]
fn plain_checks_the_credential_that_was_set_last() {
    let set = |hash, password| write_user("u", hash, Some(Verifier::of_password(hash, password)));
    let opens = |writes: [(u64, Write); 2]| {
        let records = writes.map(|(version, (key, value))| {
            let (version, value) = (Version(version), value.unwrap());
            (key, Versioned { version, value })
        });
        let state = SecurityState::from_records(&records).unwrap();
        ["old", "new"].map(|password| PasswordCheck::new(&state, "u", password).run().is_some())
    };
    for (first, last) in [(Hash::Sha256, Hash::Sha512), (Hash::Sha512, Hash::Sha256)] {
        // As earlier releases wrote them.
        assert_eq!(
            opens([(1, set(first, "old")), (2, set(last, "new"))]),
            [false, true]
        );
        // Copied into another store, in any order.
        let marked = state_of([set(first, "old")]).supersede("u", last).unwrap();
        assert_eq!(opens([(2, marked), (1, set(last, "new"))]), [false, true]);
    }
}

#[test]
fn equal_filters_do_not_multiply_the_response_to_a_deletion() {
    use ringfence_protocol::kafka::Api;
    use ringfence_protocol::kafka::security::{AclFilter, DeleteAclsRequest};

    let acl = |index: u32| Acl {
        resource_type: 2,
        name: format!("{index:0200}"),
        pattern_type: PREFIXED,
        principal: "User:a".to_owned(),
        host: "*".to_owned(),
        operation: 3,
        permission: ALLOW,
    };
    let state = state_of((0..100).map(|index| write_acl(&acl(index), Some(Default::default()))));
    let any = AclFilter {
        resource_type: ANY,
        pattern_type: ANY,
        operation: ANY,
        permission: ANY,
        ..AclFilter::default()
    };
    let request = admin::AdminRequest::DeleteAcls(DeleteAclsRequest {
        filters: vec![any; 500],
    });
    let (budget, mut edits) = (crate::limits::budget::Budgets::default().security, Vec::new());
    let frame = Api::DeleteAcls
        .header(1)
        .encode_response(&*request.execute(Ok(&state), &budget, &mut edits));
    assert_eq!(edits.len(), 100);
    assert!(frame.iter().map(|piece| piece.len()).sum::<usize>() < 400_000);
}

/// Sends requests such as `set 256 512` and `delete 512` for one user. Returns each credential that is left, with the
/// number of the request that has set it.
fn after_requests(requests: &str) -> String {
    use ringfence_protocol::kafka::security::*;
    use ringfence_protocol::kafka::wire::Blob;

    let mut records = std::collections::BTreeMap::new();
    for (number, request) in (1..).zip(requests.split(", ")) {
        let mut body = AlterUsersRequest::default();
        for bits in request.split(' ').skip(1) {
            let hash = if bits == "256" { Hash::Sha256 } else { Hash::Sha512 };
            let (name, mechanism) = ("ann".to_owned(), hash as i8);
            if request.starts_with("set") {
                body.upsertions.push(CredentialUpsertion {
                    name,
                    mechanism,
                    iterations: 4096,
                    salt: Blob(vec![number]),
                    salted_password: Blob(vec![0; hash.output_len()]),
                });
            } else {
                body.deletions.push(CredentialDeletion { name, mechanism });
            }
        }
        let (state, mut edits) = (state_of(records.clone()), Vec::new());
        let budget = crate::limits::budget::Budgets::default().security;
        admin::AdminRequest::AlterUsers(body).execute(Ok(&state), &budget, &mut edits);
        records.extend(
            edits
                .into_iter()
                .map(|it| (it.key, it.value.map(String::into_bytes))),
        );
        records.retain(|_, value| value.is_some());
    }
    let state = state_of(records);
    let left = state.users().get("ann").into_iter().flatten();
    let left = left.map(|(hash, it)| format!("{}:{}", hash.output_len() * 8, it.salt[0]));
    Vec::from_iter(left).join(" ")
}

#[test]
fn a_password_that_is_replaced_or_deleted_is_left_for_no_mechanism() {
    for (requests, left) in [
        ("set 256 512, set 512", "512:2"),
        ("set 256 512, set 256", "256:2"),
        ("set 256 512, set 256 512", "256:2 512:2"),
        ("set 256 512, delete 512", ""),
        ("set 256, delete 256 512", ""),
        ("set 256, set 256 512, delete 256", ""),
        // Kafka's tools, with a request for each mechanism.
        ("set 256, set 512", "256:1 512:2"),
        ("set 256, set 512, set 256", "256:3"),
        ("set 256, set 512, set 256, set 512", "256:3 512:4"),
        ("set 256, set 512, set 512, set 256", "256:4 512:3"),
        ("set 256, set 512, delete 256", "512:2"),
        ("set 256, set 512 512", "256:1"),
    ] {
        assert_eq!(after_requests(requests), left, "{requests}");
    }
}
