//! TLS, logins, ACLs and limits per client.

mod access;
pub(crate) mod brokers;
mod certificates;
mod effective;
mod faults;
mod files;
mod leaks;
mod limits;
mod listeners;
mod messages;
mod renewal;
mod restarts;
mod revocation;
mod table;
mod users;

use ringfence_harness::certificates::Authority;
use ringfence_harness::kafka::Client;
use ringfence_harness::native::Native;
use ringfence_harness::process::{Broker, Setup};
use ringfence_harness::security::Identity;

use crate::Fixture;

const ALICE: &str = "alice";

fn secured(change: impl FnOnce(Setup) -> Setup) -> (Authority, Fixture) {
    let ca = Authority::new("tests");
    let fixture = Fixture::with(|setup| change(setup.small().secure(&ca)));
    (ca, fixture)
}

#[track_caller]
fn kafka(broker: &Broker, identity: &Identity) -> Client {
    Client::connect_as(broker.setup.kafka, identity).expect("a Kafka connection")
}

#[track_caller]
fn native(broker: &Broker, identity: &Identity) -> Native {
    Native::connect_as(broker.setup.native, None, identity).expect("a native connection")
}

#[track_caller]
fn superuser(broker: &Broker) -> Client {
    kafka(broker, broker.setup.identity())
}

/// The output of a command that must succeed. Its input is one line, `value`.
#[track_caller]
fn succeeds(broker: &Broker, identity: &Identity, command: &str) -> String {
    let output = broker.cli_as(identity, &command.split(' ').collect::<Vec<_>>(), b"value\n");
    assert_eq!(output.code, 0, "{command}: {}", output.stderr);
    String::from_utf8(output.stdout).expect("text")
}

/// The same as the superuser.
#[track_caller]
fn run(broker: &Broker, command: &str) -> String {
    succeeds(broker, broker.setup.identity(), command)
}

#[track_caller]
fn fails(broker: &Broker, identity: &Identity, command: &str, cause: &str) {
    let output = broker.cli_as(identity, &command.split(' ').collect::<Vec<_>>(), b"value\n");
    assert!(
        output.code == 1 && output.stderr.contains(cause),
        "{command}: expected {cause:?} in {output:?}"
    );
}
