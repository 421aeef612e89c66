//! The connections on which admin requests reach the controller.
//!
//! A connection's responses are ordered, so only requests of one API share it, and only once there are many. It closes with its last
//! request, so none is left to break unnoticed.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use ringfence_client::{Bytes, ClientConfig, ClientError, Connection};
use ringfence_protocol::native::{Api, HelloRequest, ProtocolVersion, Request, Response};
use tokio::sync::OnceCell;

use super::{not_controller, timeout_error};
use crate::control::controller_watch::{ActiveController, ControllerIdentity};
use crate::tls::Gateway;

const CONNECTIONS_PER_API: usize = 4;
/// Covers TLS and a busy controller. The caller notices a dead one sooner, by its successor.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The controller's host may fail silently.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A request's kind, and its form in each version.
pub(super) type Forwarded<'a> = (Api, &'a dyn Fn(ProtocolVersion) -> Request<Bytes>);

struct Shared {
    controller: ActiveController,
    api: Api,
    connection: OnceCell<Result<Connection, ClientError>>,
}

impl Shared {
    fn is_usable(&self) -> bool {
        (self.connection.get()).is_none_or(|opened| opened.as_ref().is_ok_and(Connection::is_open))
    }
}

pub(super) struct Pool {
    gateway: Arc<Gateway>,
    in_use: RefCell<Vec<Weak<Shared>>>,
}

impl Pool {
    pub(super) fn new(gateway: Arc<Gateway>) -> Pool {
        Pool {
            gateway,
            in_use: RefCell::default(),
        }
    }

    pub(super) async fn send(
        &self,
        controller: &ActiveController,
        (api, request): Forwarded<'_>,
    ) -> Result<Response<Bytes>, ClientError> {
        let shared = self.pick(controller, api);
        let opened = shared
            .connection
            .get_or_init(|| self.open(&controller.identity))
            .await;
        let connection = opened.as_ref().map_err(Clone::clone)?;
        let request = request(connection.hello().protocol());
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, connection.request(&request)).await;
        response.unwrap_or_else(|_| Err(timeout_error(connection.address(), RESPONSE_TIMEOUT)))
    }

    fn pick(&self, controller: &ActiveController, api: Api) -> Rc<Shared> {
        let mut in_use = self.in_use.borrow_mut();
        in_use.retain(|it| it.upgrade().is_some_and(|it| it.is_usable()));
        let alike = in_use
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|it| it.api == api && it.controller == *controller);
        let is_full = alike.clone().count() >= CONNECTIONS_PER_API;
        alike
            .min_by_key(Rc::strong_count)
            .filter(|_| is_full)
            .unwrap_or_else(|| {
                let shared = Rc::new(Shared {
                    controller: controller.clone(),
                    api,
                    connection: OnceCell::new(),
                });
                in_use.push(Rc::downgrade(&shared));
                shared
            })
    }

    async fn open(
        &self,
        ControllerIdentity { node, address, .. }: &ControllerIdentity,
    ) -> Result<Connection, ClientError> {
        let config = ClientConfig {
            connect_timeout: CONNECT_TIMEOUT,
            ..ClientConfig::new(address)
        };
        let (hello, credentials) = (
            HelloRequest::of_client(None, &config.software),
            self.gateway.credentials(Some(*node)),
        );
        Connection::open_with(address, hello, &config, &credentials)
            .await
            .map_err(|error| match error {
                ClientError::Refused { .. } => error,
                _ => not_controller(&format!("the request did not reach the controller: {error}")),
            })
    }
}
