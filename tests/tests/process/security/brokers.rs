//! Only the holder of a broker's certificate acts as that broker.

use std::assert_matches;

use ringfence_core::wire::Heartbeat;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::PartitionId;
use ringfence_harness::certificates::{Authority, Subject};
use ringfence_harness::members::Members;
use ringfence_harness::native::{From, Native, fetch, open};
use ringfence_harness::process::free_address;
use ringfence_harness::security::Identity;
use ringfence_protocol::native::ProtocolVersion;
use ringfence_protocol::native::v1::{self, FetchAck, SessionRequest};
use ringfence_protocol::native::{
    BrokerInfo, FetchRequest, HelloRequest, Isolation, NodeId, Request, Response, Role,
};

use crate::partition;

const GENERATION: u64 = 1;

pub(super) fn broker_identity(ca: &Authority, node: u32) -> Identity {
    Identity::certified(ca, &ca.keystore(&Subject::broker(node, "localhost")))
}

pub(crate) fn broker_hello(node: u32) -> Request<BufSlice> {
    Request::Hello(HelloRequest {
        role: Role::Broker,
        cluster: Default::default(),
        node: Some(NodeId(node)),
        generation: GENERATION,
        shard: None,
        software: "tests".into(),
    })
}

/// The requests that only broker `node` may send, in version 1, where each names it.
pub(super) fn broker_requests(node: u32, partition: PartitionId) -> [Request<BufSlice>; 4] {
    let node = NodeId(node);
    let Request::Fetch(read) = fetch(From::offset(partition, 0)) else {
        unreachable!()
    };
    let replicate = |isolation| {
        Request::Fetch(FetchRequest {
            isolation,
            replica: Some(node),
            generation: GENERATION,
            ..read.clone()
        })
    };
    let ack = FetchAck {
        replica: node,
        generation: GENERATION,
        partitions: vec![],
    };
    [
        replicate(Isolation::Uncommitted),
        replicate(Isolation::Repair),
        Request::FetchAck(ack),
        Request::Session(heartbeat(node)),
    ]
}

/// The same in version 2.
pub(super) fn newer_broker_requests(node: u32, partition: PartitionId) -> [Request<BufSlice>; 5] {
    let upgrade = |request| v1::upgrade_request(request, NodeId(node), GENERATION);
    let [fetch, read, ack, _] = broker_requests(node, partition).map(upgrade);
    let heartbeat = Heartbeat::from(*heartbeat(NodeId(node))).into_request(ProtocolVersion::V2);
    [fetch, read, ack, Request::Ping, heartbeat]
}

pub(crate) fn heartbeat(node: NodeId) -> Box<SessionRequest> {
    let address = free_address();
    Box::new(SessionRequest {
        broker: BrokerInfo {
            node,
            generation: GENERATION,
            host: address.ip().to_string(),
            port: address.port(),
            shards: 1,
            kafka_host: String::new(),
            kafka_port: 0,
            rack: String::new(),
        },
        disk: Default::default(),
        followed: Default::default(),
        seen: 0,
        controller_epoch: Default::default(),
        known: 0,
        max_wait_ms: 0,
        leaving: false,
        fenced: vec![],
        suspect: vec![],
        rebooted: false,
        lives: vec![ringfence_core::metadata::features::incarnation_id(1)],
        wanted: vec![],
        dropped: vec![],
        ends: vec![],
    })
}

#[test]
fn no_other_certificate_or_login_acts_as_a_broker() {
    let (ca, foreign) = (Authority::new("tests"), Authority::new("tests"));
    let Some(cluster) = Members::start("no_other_certificate", 1, |setup| setup.secure(&ca)) else {
        return;
    };
    let setup = &cluster.brokers[0].setup;
    let first = partition(cluster.create("t", 1, &[]), 0);
    let second = Subject::broker(2, "localhost");
    let others = [
        ("plaintext", Identity::default()),
        ("no certificate", Identity::anonymous(&ca)),
        ("a superuser", setup.identity().clone()),
        (
            "a client",
            Identity::certified(&ca, &ca.keystore(&Subject::named("broker-2"))),
        ),
        ("another broker", broker_identity(&ca, 22)),
        ("another CA", Identity::certified(&ca, &foreign.keystore(&second))),
        (
            "expired",
            Identity::certified(&ca, &ca.keystore(&second.until(2001))),
        ),
    ];
    for address in [setup.native, setup.control] {
        let greet = |node, identity: &Identity| {
            Native::over(
                open(address).expect("the broker listens"),
                &broker_hello(node),
                identity,
            )
        };
        greet(2, &broker_identity(&ca, 2)).expect("broker 2 is accepted");
        for (who, identity) in &others {
            assert!(greet(2, identity).is_err(), "{who} at {address}");
        }
        let [.., newer_heartbeat] = newer_broker_requests(2, first);
        for request in broker_requests(2, first).into_iter().chain([newer_heartbeat]) {
            let response = greet(3, &broker_identity(&ca, 3))
                .expect("broker 3 is accepted")
                .call(&request);
            assert_matches!(
                response,
                Ok(Response::Refused(_)),
                "{request:?} at {address}: {response:?}"
            );
        }
    }
}
