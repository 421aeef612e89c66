//! Connects once to each [unreached broker](ringfence_core::metadata::unreached), at the address that followers use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ringfence_client::executor::spawn_local;
use ringfence_client::{ClientConfig, Connection};
use ringfence_core::metadata::unreached::Incarnation;
use ringfence_protocol::native::HelloRequest;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinHandle;

use super::{DIAL_TIMEOUT, SessionEvent, SessionSetup};
use crate::tls::Gateway;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A broker and its address.
type Target = (Incarnation, String);

pub(super) struct Greeter {
    gateway: Arc<Gateway>,
    hello: HelloRequest,
    session_events: UnboundedSender<SessionEvent>,
    tasks: BTreeMap<Target, JoinHandle<()>>,
}

impl Greeter {
    pub(super) fn new(setup: &SessionSetup, session_events: UnboundedSender<SessionEvent>) -> Greeter {
        Greeter {
            gateway: Arc::clone(&setup.gateway),
            hello: setup.hello(),
            session_events,
            tasks: BTreeMap::new(),
        }
    }

    pub(super) fn set_targets(&mut self, targets: BTreeSet<Target>) {
        let mut former = std::mem::take(&mut self.tasks);
        for target in targets {
            let task = former
                .remove(&target)
                .filter(|it| !it.is_finished())
                .unwrap_or_else(|| self.spawn(target.clone()));
            self.tasks.insert(target, task);
        }
        former.values().for_each(JoinHandle::abort);
    }

    fn spawn(&self, (peer, address): Target) -> JoinHandle<()> {
        let (gateway, hello, session_events) = (
            Arc::clone(&self.gateway),
            self.hello.clone(),
            self.session_events.clone(),
        );
        let config = ClientConfig {
            connect_timeout: DIAL_TIMEOUT,
            ..ClientConfig::new(&address)
        };
        spawn_local(async move {
            loop {
                let opened = Connection::open_with(
                    &address,
                    hello.clone(),
                    &config,
                    &gateway.credentials(Some(peer.node.0)),
                )
                .await;
                // Another broker may have the old address by now.
                if opened.is_ok_and(|it| it.hello().node == peer.node) {
                    // Fails only while the thread shuts down.
                    return drop(session_events.send(SessionEvent::Reached(peer)));
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        })
    }
}
