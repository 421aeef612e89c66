//! The metadata store of `ringfence dev`: the calls of etcd's protocol that brokers make, served from memory.
//!
//! Brokers therefore run the same code as in production, but the cluster cannot outlive this process.

mod keys;

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use etcd_client::EventType;
use etcd_client::proto::{
    PbEvent, PbLeaseGrantRequest, PbLeaseGrantResponse, PbLeaseKeepAliveRequest, PbLeaseKeepAliveResponse,
    PbLeaseRevokeRequest, PbLeaseRevokeResponse, PbStatusRequest, PbStatusResponse, PbWatchRequest,
    PbWatchRequestUnion, PbWatchResponse,
};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;

use keys::Keys;

const EXPIRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Default)]
struct Store(watch::Sender<Keys>);

/// Serves an empty store on loopback until the runtime ends.
pub async fn start() -> io::Result<SocketAddr> {
    let (listener, store) = (
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?,
        Store::default(),
    );
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        let mut expiry = tokio::time::interval(EXPIRY_INTERVAL);
        loop {
            tokio::select! {
                _ = expiry.tick() => store.change(|keys| keys.expire(Instant::now())),
                Ok((socket, _)) = listener.accept() => drop(tokio::spawn(store.clone().serve(socket))),
            }
        }
    });
    Ok(address)
}

impl Store {
    fn change<T>(&self, change: impl FnOnce(&mut Keys) -> T) -> T {
        let mut result = None;
        self.0.send_modify(|keys| result = Some(change(keys)));
        result.expect("it was just set")
    }

    async fn serve(self, socket: tokio::net::TcpStream) -> io::Result<()> {
        socket.set_nodelay(true)?;
        let service = hyper::service::service_fn(move |request| self.clone().route(request));
        hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(socket), service)
            .await
            .map_err(io::Error::other)
    }

    async fn route(
        self,
        http: hyper::Request<Incoming>,
    ) -> Result<hyper::Response<tonic::body::Body>, Infallible> {
        macro_rules! call {
            ($kind:ident, $handler:expr) => {{
                let handle = move |request: Request<_>| {
                    ready(Ok(Response::new($handler(&self, request.into_inner()))))
                };
                Grpc::new(ProstCodec::default())
                    .$kind(service_fn(handle), http)
                    .await
            }};
        }
        Ok(match http.uri().path() {
            "/etcdserverpb.KV/Range" => call!(unary, |store: &Store, range| store.0.borrow().range(&range)),
            "/etcdserverpb.KV/Txn" => call!(unary, |store: &Store, txn| store
                .change(|keys| keys.transact(txn))),
            "/etcdserverpb.Lease/LeaseGrant" => call!(unary, Store::grant),
            "/etcdserverpb.Lease/LeaseRevoke" => call!(unary, Store::revoke),
            "/etcdserverpb.Lease/LeaseKeepAlive" => call!(streaming, Store::keep_alive),
            "/etcdserverpb.Watch/Watch" => call!(streaming, Store::watch),
            "/etcdserverpb.Maintenance/Status" => {
                call!(unary, |_, _: PbStatusRequest| PbStatusResponse::default())
            }
            _ => Status::unimplemented("this is the metadata store of `ringfence dev`, not etcd").into_http(),
        })
    }

    fn grant(&self, request: PbLeaseGrantRequest) -> PbLeaseGrantResponse {
        self.change(|keys| {
            let id = keys.grant(request.ttl, Instant::now());
            PbLeaseGrantResponse {
                id,
                ttl: keys.renew(id, Instant::now()),
                ..Default::default()
            }
        })
    }

    fn revoke(&self, request: PbLeaseRevokeRequest) -> PbLeaseRevokeResponse {
        self.change(|keys| keys.revoke(request.id, Instant::now()));
        PbLeaseRevokeResponse::default()
    }

    fn keep_alive(
        &self,
        requests: Streaming<PbLeaseKeepAliveRequest>,
    ) -> tonic::codegen::BoxStream<PbLeaseKeepAliveResponse> {
        let store = self.clone();
        Box::pin(requests.map(move |request| {
            request.map(|PbLeaseKeepAliveRequest { id }| PbLeaseKeepAliveResponse {
                header: None,
                id,
                ttl: store.change(|keys| keys.renew(id, Instant::now())),
            })
        }))
    }

    fn watch(&self, requests: Streaming<PbWatchRequest>) -> ReceiverStream<Result<PbWatchResponse, Status>> {
        let (sender, responses) = mpsc::channel(1);
        tokio::spawn(report_changes(self.0.subscribe(), requests, sender));
        ReceiverStream::new(responses)
    }
}

/// Reports the present state of one key, and then its latest whenever it changes.
async fn report_changes(
    mut keys: watch::Receiver<Keys>,
    mut requests: Streaming<PbWatchRequest>,
    responses: mpsc::Sender<Result<PbWatchResponse, Status>>,
) -> Option<()> {
    let PbWatchRequestUnion::CreateRequest(request) = requests.message().await.ok()??.request_union? else {
        return None;
    };
    responses
        .send(Ok(PbWatchResponse {
            created: true,
            ..Default::default()
        }))
        .await
        .ok()?;
    let mut reported = None;
    while !responses.is_closed() {
        let kv = keys.borrow_and_update().get(&request.key).cloned();
        if reported.replace(kv.clone()).as_ref() != Some(&kv) {
            let kind = if kv.is_some() { EventType::Put } else { EventType::Delete };
            let events = vec![PbEvent {
                r#type: kind as i32,
                kv,
                prev_kv: None,
            }];
            responses
                .send(Ok(PbWatchResponse {
                    events,
                    ..Default::default()
                }))
                .await
                .ok()?;
        }
        keys.changed().await.ok()?;
    }
    None
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use ringfence_core::metadata::{Commit, MetadataError, Transaction, Version};
    use ringfence_core::settings::etcd::EtcdConfig;

    use crate::store::etcd::{Campaign, Etcd, Renewal};

    #[test]
    fn guards_hold_and_a_controller_is_fenced_when_its_lease_expires() {
        ringfence_client::executor::run(async {
            let store = Etcd::connect(&EtcdConfig::new(vec![super::start().await.unwrap().to_string()]))
                .await
                .unwrap();
            let mut create = Transaction::default();
            create.guard("a", Version(0));
            create.put("a", vec![1]);
            assert_matches!(store.commit(create.clone(), None).await, Ok(Commit::Applied(_)));
            assert_matches!(
                store.commit(create.clone(), None).await,
                Ok(Commit::Conflict { .. })
            );
            assert_eq!(store.snapshot().await.unwrap().records.len(), 1);

            let Campaign::Won(term) = store.campaign(Default::default(), b"first").await.unwrap() else {
                panic!("nobody else campaigns")
            };
            let mut changes = store.watch_controller();
            while changes.recv().await.unwrap().is_some() {}
            assert_eq!(store.renew(&term).await.unwrap(), Renewal::Gone);
            assert_matches!(
                store.commit(create, Some(&term)).await,
                Err(MetadataError::Deposed)
            );
        })
        .unwrap();
    }
}
