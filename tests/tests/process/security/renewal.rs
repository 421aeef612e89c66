//! Logins that expire unless they are renewed on their connection (KIP-368).

use std::io;
use std::time::Duration;

use kafka_protocol::messages::{MetadataRequest, SaslAuthenticateRequest, SaslHandshakeRequest};
use ringfence_client::{self as client, ClientConfig, OutgoingRecord, Producer, ProducerConfig, executor};
use ringfence_harness::kafka::{Client, LATEST, text};
use ringfence_harness::process::wait_until;
use ringfence_harness::security::{ADMIN, Identity, password};
use ringfence_protocol::native::Acks;

use super::{ALICE, kafka, secured, superuser};

const LIFETIME_MS: i64 = 3_000;

/// The lifetime, or the error code.
fn log_in(client: &mut Client, mechanism: &str, user: &str) -> io::Result<Result<i64, i16>> {
    let handshake = client.call(
        1,
        &SaslHandshakeRequest::default().with_mechanism(text(mechanism)),
    )?;
    if handshake.error_code != 0 {
        return Ok(Err(handshake.error_code));
    }
    let token = format!("\0{user}\0{}", password(user));
    let response = client.call(
        2,
        &SaslAuthenticateRequest::default().with_auth_bytes(token.into()),
    )?;
    Ok(match response.error_code {
        0 => Ok(response.session_lifetime_ms),
        error => Err(error),
    })
}

fn is_served(client: &mut Client) -> bool {
    client.call(12, &MetadataRequest::default()).is_ok()
}

#[test]
fn a_login_lasts_until_its_lifetime_ends_unless_the_same_user_renews_it() {
    let (ca, f) = secured(|setup| setup.config("listener.name.kafka.connections.max.reauth.ms", "3000"));
    f.broker.add_user(ALICE);
    f.broker.add_user("bob");
    let [
        mut renewing,
        mut stale,
        mut other_user,
        mut other_mechanism,
        mut changed,
    ] = [ADMIN, ADMIN, "bob", ADMIN, ALICE].map(|user| {
        let mut client = kafka(&f.broker, &Identity::anonymous(&ca));
        assert_eq!(
            log_in(&mut client, "PLAIN", user).expect("a response"),
            Ok(LIFETIME_MS)
        );
        client
    });
    assert_eq!(f.broker.cli(&["users", "set", ALICE], b"another").code, 0);
    std::thread::sleep(Duration::from_millis(LIFETIME_MS.cast_unsigned()));

    assert!(log_in(&mut changed, "PLAIN", ALICE).is_err());
    assert!(!is_served(&mut stale));
    assert_eq!(f.broker.metric("ringfence_logins_expired_total"), 1.0);
    for (client, mechanism, user, error) in [
        (&mut other_user, "PLAIN", ADMIN, 58),
        (&mut other_mechanism, "SCRAM-SHA-256", ADMIN, 33),
    ] {
        assert_eq!(log_in(client, mechanism, user).expect("a response"), Err(error));
        assert!(!is_served(client));
    }
    assert_eq!(
        log_in(&mut renewing, "PLAIN", ADMIN).expect("a response"),
        Ok(LIFETIME_MS)
    );
    assert!(is_served(&mut renewing));
}

#[test]
fn our_client_renews_its_login_on_the_connection() {
    const LIFETIME: Duration = Duration::from_millis(1_000);
    let (_ca, f) = secured(|setup| setup.config("listener.name.native.connections.max.reauth.ms", "1000"));
    let mut observer = superuser(&f.broker);
    observer.create_topic("t", 1, 1, &[]);
    let config = ClientConfig::new(&f.broker.setup.native.to_string());
    let work = async {
        let client = client::Client::connect_with(config, f.broker.setup.identity().credentials()).await?;
        let partition = client.topic("t").await?.partition(0);
        let (_, connection) = client.leader_connection(partition).await?;
        // Without acknowledgements, nothing would send a dropped batch again.
        let unacknowledged = ProducerConfig {
            acks: Acks::None,
            ..ProducerConfig::default()
        };
        let producer = Producer::new(&client, unacknowledged).await?;
        for _ in 0..2 {
            tokio::time::sleep(LIFETIME).await;
            producer
                .send(partition, OutgoingRecord::default())
                .await?
                .wait()
                .await?;
        }
        client.refresh_topology(u64::MAX, &[]).await?;
        Ok::<_, client::ClientError>(connection.is_open())
    };
    assert_eq!(executor::run(work).expect("a runtime"), Ok(true));
    wait_until("both records", || {
        observer.list_offsets("t", 0, LATEST).offset == 2
    });
}

#[test]
fn without_the_setting_a_login_neither_ends_nor_is_renewed() {
    let (ca, f) = secured(|setup| setup);
    let mut client = kafka(&f.broker, &Identity::anonymous(&ca));
    let results = [(); 2].map(|()| log_in(&mut client, "PLAIN", ADMIN).expect("a response"));
    assert_eq!(results, [Ok(0), Err(34)]);
    assert!(is_served(&mut client));
}
