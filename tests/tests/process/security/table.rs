//! Every API of every port, as an anonymous, an unauthorized and an authorized client.

mod json_rows;
mod kafka_rows;
mod native_rows;
mod row;

use std::collections::BTreeSet;
use std::io::{ErrorKind, Write};
use std::net::SocketAddr;

use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, FindCoordinatorRequest, ListTransactionsRequest};
use ringfence_engine::io::buf::BufSlice;
use ringfence_harness::acl::{Operation, Resource, allow};
use ringfence_harness::certificates::{Authority, Subject};
use ringfence_harness::http;
use ringfence_harness::members::Members;
use ringfence_harness::native::{Native, hello, next_frame, open};
use ringfence_harness::process::{Broker, wait_until};
use ringfence_harness::security::Identity;
use ringfence_harness::transport::Transport;
use ringfence_protocol::native::{Api, Request};
use ringfence_tests::share;

use super::brokers::{broker_hello, broker_identity, broker_requests, newer_broker_requests};
use super::{ALICE, kafka, native, run, secured, superuser};
use crate::partition;
use kafka_rows::Call;
use row::{Row, errors};

type NativeRequest = Request<BufSlice>;

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const TRANSACTION: &str = "payments";
const TRANSACTION_API: u8 = 66;
const SHARE_STATE_API: u8 = 71;
const CATCH_UP_CREDIT_API: u8 = 73;
const DENIED: &str = "TopicAuthorizationFailed";
const BEFORE_LOGIN: [ApiKey; 3] = [
    ApiKey::ApiVersions,
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
];

/// Creates what the rows refer to.
fn kafka_table(broker: &Broker) -> Vec<Row<Call>> {
    broker.add_user(ALICE);
    run(broker, &format!("topics create {TOPIC}"));
    run(broker, &format!("produce {TOPIC}"));
    run(broker, &format!("consume {TOPIC} --group {GROUP} --max 1"));
    // Succeeds once every coordinator has loaded its groups.
    wait_until("the coordinators", || {
        broker.cli(&["groups", "list"], b"").code == 0
    });
    let (mut admin, find) = (
        superuser(broker),
        FindCoordinatorRequest::default().with_key_type(1),
    );
    wait_until("the transaction coordinators", || {
        admin.call(3, &find).is_ok_and(|found| found.error_code == 0)
            && admin
                .call(0, &ListTransactionsRequest::default())
                .is_ok_and(|listed| listed.error_code == 0)
    });
    share::configure(broker, "share.auto.offset.reset", "earliest");
    for epoch in [0, -1] {
        assert_eq!(share::heartbeat([broker], "m", epoch, TOPIC).error_code, 0);
    }
    let rows = kafka_rows::all(share::ShareConsumer::new(broker, "m", TOPIC).request);
    let served = superuser(broker)
        .call(0, &ApiVersionsRequest::default())
        .expect("ApiVersions");
    assert_eq!(
        BTreeSet::from_iter(served.api_keys.iter().map(|api| api.api_key)),
        BTreeSet::from_iter(rows.iter().map(|row| row.request.key as i16)),
        "every API needs a row"
    );
    rows
}

#[test]
fn kafka_port() {
    let (ca, f) = secured(|setup| setup);
    let rows = kafka_table(&f.broker);
    for Row { request, .. } in &rows {
        let response = kafka(&f.broker, &Identity::anonymous(&ca)).exchange(&request.frame);
        match response.map_err(|error| error.kind()) {
            Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
                if !BEFORE_LOGIN.contains(&request.key) => {}
            Ok(_) if BEFORE_LOGIN.contains(&request.key) => {}
            other => panic!("{request:?} before login: {other:?}"),
        }
    }
    let mut alice = kafka(&f.broker, &Identity::user(&ca, ALICE));
    row::check(&f.broker, &rows, None, |call| {
        call.show(alice.exchange(&call.frame))
    });
}

#[test]
fn envelope() {
    let (ca, f) = secured(|setup| setup);
    let rows = kafka_table(&f.broker);

    for Row { request, .. } in rows.iter().filter(|row| !BEFORE_LOGIN.contains(&row.request.key)) {
        let response = native(&f.broker, &Identity::anonymous(&ca)).exchange_kafka(&request.frame);
        assert!(response.is_err(), "{request:?} before login: {response:?}");
    }
    let mut alice = native(&f.broker, &Identity::user(&ca, ALICE));
    row::check(&f.broker, &rows, None, |call| {
        call.show(alice.exchange_kafka(&call.frame))
    });
}

#[test]
fn native_and_control_ports() {
    let ca = Authority::new("tests");
    let Some(cluster) = Members::start("native_and_control_ports", 1, |setup| {
        setup.secure(&ca).args(&["--enable-fault-injection"])
    }) else {
        return;
    };
    let broker = &cluster.brokers[0];
    broker.add_user(ALICE);
    let first = partition(cluster.create(TOPIC, 1, &[]), 0);
    cluster.wait_in_sync(first.topic, 1);
    let rows = native_rows::all(first);
    let reserved = [&broker_requests(2, first)[..], &newer_broker_requests(2, first)].concat();
    let requests: Vec<_> = rows.iter().map(|row| &row.request).chain(&reserved).collect();
    // Every connection begins with Hello.
    for api in Api::LAYOUTS.iter().filter(|api| **api != Api::Hello) {
        assert!(
            requests.iter().any(|request| request.api() == *api),
            "{api:?} needs a row"
        );
    }
    let advertised = native(broker, broker.setup.identity()).hello.apis;
    assert_eq!(
        advertised.len(),
        Api::LAYOUTS.len() + json_rows::APIS.len() + 6,
        "only the envelope, PartitionReport, Transaction, ShareState and CatchUpCredit, which other tests authorize, and Push, which is no request, have no row"
    );
    let send = |identity: &Identity, request: &NativeRequest| {
        format!("{:?}", native(broker, identity).call(request))
    };
    for request in &requests {
        let response = send(&Identity::anonymous(&ca), request);
        assert_eq!(
            errors(&response),
            [DENIED],
            "{request:?} before login: {response}"
        );
    }
    let mut alice = native(broker, &Identity::user(&ca, ALICE));
    row::check(broker, &rows, Some(DENIED), |request| {
        format!("{:?}", alice.call(request))
    });
    check_json_apis(&ca, broker);
    for api in [TRANSACTION_API, SHARE_STATE_API, CATCH_UP_CREDIT_API] {
        let response = json_rows::send(
            &mut native(broker, broker.setup.identity()),
            &(api, Default::default()),
        );
        assert_eq!(
            errors(&response),
            [DENIED],
            "API {api} of a superuser: {response}"
        );
    }
    for request in &reserved {
        let response = send(broker.setup.identity(), request);
        assert!(
            response.starts_with("Ok(Refused"),
            "{request:?} of a superuser: {response}"
        );
        check_served_to_broker(
            &ca,
            broker.setup.native,
            request,
            !matches!(request.api(), Api::FetchAck | Api::Acknowledge),
        );
    }
    for request in requests {
        check_closed_to_clients(&ca, broker, request);
        check_served_to_broker(&ca, broker.setup.control, request, true);
    }
}

fn check_json_apis(ca: &Authority, broker: &Broker) {
    let rows = json_rows::all();
    for Row { request, .. } in &rows {
        let response = json_rows::send(&mut native(broker, &Identity::anonymous(ca)), request);
        assert_eq!(
            errors(&response),
            [DENIED],
            "{request:?} before login: {response}"
        );
    }
    let mut alice = native(broker, &Identity::user(ca, ALICE));
    row::check(broker, &rows, Some(DENIED), |call| {
        json_rows::send(&mut alice, call)
    });
}

fn check_served_to_broker(ca: &Authority, address: SocketAddr, request: &NativeRequest, responds: bool) {
    let socket = open(address).expect("the broker listens");
    let mut peer =
        Native::over(socket, &broker_hello(2), &broker_identity(ca, 2)).expect("a broker is accepted");
    let response = if responds {
        peer.call(request)
    } else {
        // A refusal would arrive first, and fail the call.
        peer.send(request)
            .and_then(|_| peer.call(&Request::ListDeletions))
    };
    let response = response.expect("a response");
    assert!(
        !format!("{response:?}").contains(DENIED),
        "{request:?}: {response:?}"
    );
}

/// The request follows the Hello at once, as if that had been accepted.
fn check_closed_to_clients(ca: &Authority, broker: &Broker, request: &NativeRequest) {
    let certified = Identity::certified(ca, &ca.keystore(&Subject::named(ALICE)));
    for identity in [Identity::default(), Identity::anonymous(ca), certified] {
        let socket = open(broker.setup.control).expect("the broker listens");
        let response = Transport::new(socket, &identity.credentials()).and_then(|mut stream| {
            stream.write_all(&[hello(None).encode(0).into_vec(), request.encode(1).into_vec()].concat())?;
            next_frame(&mut stream)?;
            next_frame(&mut stream)
        });
        assert!(response.is_err(), "{request:?} of {identity:?}: {response:?}");
    }
}

#[test]
fn admin_port() {
    let (ca, f) = secured(|setup| setup);
    let get =
        |path, identity: &Identity| http::get(f.broker.setup.admin, path, identity).expect("a response");
    f.broker.add_user(ALICE);
    f.broker.add_user("monitor");
    superuser(&f.broker).create_acls(&[
        allow("monitor", Operation::Describe, Resource::Cluster),
        allow(ALICE, Operation::All, Resource::Topic("*")),
    ]);
    let clients = [
        Identity::anonymous(&ca),
        Identity::sasl(&ca, "PLAIN", "monitor", "wrong"),
        Identity::user(&ca, ALICE),
        Identity::user(&ca, "monitor"),
    ];
    let rows = [
        ("/", [401, 401, 200, 200]),
        ("/api/v1/health", [401, 401, 403, 200]),
        ("/metrics", [401, 401, 403, 200]),
        ("/livez", [200; 4]),
        ("/readyz", [200; 4]),
        ("/readyz/in-sync", [200; 4]),
    ];
    let (_, index) = get("/unknown", f.broker.setup.identity());
    let pages: Vec<_> = index
        .split_whitespace()
        .filter(|word| word.starts_with('/'))
        .collect();
    // The console's tests authorize the other routes of its API.
    let covered = rows.map(|(path, _)| path.trim_end_matches("health"));
    assert_eq!(pages, covered, "every page needs a row");
    // Twice, so that a cached login would show.
    for (path, expected) in rows.repeat(2) {
        assert_eq!(
            clients.each_ref().map(|identity| get(path, identity).0),
            expected,
            "{path}"
        );
    }
}
