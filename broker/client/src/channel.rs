//! Opens a native connection: TCP, TLS, Hello and SASL. Until it is handed on, it carries one request at a time.

use std::io;
use std::time::Instant;

use ringfence_engine::io::buf::{AppendBuf, BufSlice};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::kafka;
use ringfence_protocol::native::json::JsonRequest;
use ringfence_protocol::native::{
    Api, Frame, Header, HelloRequest, HelloResponse, Request, Response, envelope, report,
};
use ringfence_protocol::timeline::Report;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::credentials::server_name;
use super::login::{LoginExchange, rejected};
use super::{Bytes, ClientError, Credentials, names};
use crate::tls;

pub trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

pub(super) struct Channel {
    address: String,
    max_frame: usize,
    stream: Box<dyn Stream>,
    /// Otherwise the peer is a Kafka listener.
    is_native: bool,
    /// Of a login that expires.
    pub(super) renewal_time: Option<Instant>,
}

/// Converts an I/O error. TLS and SASL failures are not retriable and get the code of an authorization failure.
fn failed(address: &str, error: &io::Error) -> ClientError {
    let cause = match (tls::explain(error), error.kind()) {
        (Some(cause), _) => cause,
        (None, io::ErrorKind::PermissionDenied) => error.to_string(),
        (None, io::ErrorKind::UnexpectedEof) => {
            return ClientError::disconnected(address, "the broker closed it");
        }
        (None, _) => return ClientError::disconnected(address, error),
    };
    ClientError::refused(
        WireError::TopicAuthorizationFailed,
        &format!("{} {address}: {cause}", super::error::LOGIN_FAILED),
    )
}

pub(super) fn concat(pieces: &[BufSlice]) -> Vec<u8> {
    pieces.iter().map(|piece| &piece[..]).collect::<Vec<_>>().concat()
}

async fn dial(address: &str) -> Result<TcpStream, ClientError> {
    let targets = names::resolve(address).await?;
    TcpStream::connect(&targets[..])
        .await
        .map_err(|error| ClientError::Connect {
            address: address.to_owned(),
            cause: error.to_string(),
        })
}

/// Runs the client's TLS handshake. Without TLS, returns the plain socket as the inner `Err`.
pub async fn secure(
    socket: TcpStream,
    address: &str,
    credentials: &Credentials,
) -> io::Result<Result<TlsStream<TcpStream>, TcpStream>> {
    // The client does its own batching, so small requests must not wait in the kernel.
    socket.set_nodelay(true)?;
    let Some(config) = credentials.tls.clone() else {
        return Ok(Err(socket));
    };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let stream = TlsConnector::from(config)
        .connect(server_name(host)?, socket)
        .await?;
    if let Some((names, wanted)) = &credentials.expects_broker {
        let proven = names
            .identify(stream.get_ref().1)
            .ok()
            .and_then(|peer| peer.broker);
        if proven.is_none() || (wanted.is_some() && *wanted != proven) {
            let uri = names.uri("ID");
            return Err(rejected(format!(
                "its certificate does not have that broker's {uri}"
            )));
        }
    }
    Ok(Ok(stream))
}

impl Channel {
    /// Looks up the name that [`Channel::open`] needs, so that the caller's timeout does not have to cover DNS.
    pub(super) async fn resolve(address: &str, credentials: &Credentials) -> Result<(), ClientError> {
        match &credentials.local {
            Some((own, _)) if own == address => Ok(()),
            _ => names::resolve(address).await.map(drop),
        }
    }

    async fn connect(
        address: &str,
        max_frame: usize,
        credentials: &Credentials,
    ) -> Result<Channel, ClientError> {
        let failed = |error| failed(address, &error);
        let stream: Box<dyn Stream> = match &credentials.local {
            Some((own, dialer)) if own == address => {
                Box::new(dialer().and_then(UnixStream::from_std).map_err(failed)?)
            }
            _ => match secure(dial(address).await?, address, credentials)
                .await
                .map_err(failed)?
            {
                Ok(encrypted) => Box::new(encrypted),
                Err(plain) => Box::new(plain),
            },
        };
        Ok(Channel {
            address: address.to_owned(),
            max_frame,
            stream,
            is_native: true,
            renewal_time: None,
        })
    }

    /// To a Kafka listener. It carries only [`Channel::kafka`].
    pub(super) async fn open_kafka(
        address: &str,
        max_frame: usize,
        credentials: &Credentials,
    ) -> Result<Channel, ClientError> {
        let mut channel = Channel::connect(address, max_frame, credentials).await?;
        channel.is_native = false;
        channel.log_in(credentials).await.map(|()| channel)
    }

    pub(super) async fn open(
        address: &str,
        hello: HelloRequest,
        max_frame: usize,
        credentials: &Credentials,
    ) -> Result<(Channel, HelloResponse), ClientError> {
        let mut channel = Channel::connect(address, max_frame, credentials).await?;
        let frame = channel
            .exchange(&Request::<Bytes>::Hello(hello).encode(1).into_vec())
            .await?;
        let hello = match Response::decode(Api::Hello, &frame)
            .map_err(|error| ClientError::protocol(address, error))?
        {
            Response::Hello(hello) if frame.header.correlation == 1 => hello,
            Response::Refused(refusal) => return Err(refusal.into()),
            _ => return Err(channel.unexpected("the response does not match the request")),
        };
        channel.log_in(credentials).await.map(|()| (channel, hello))
    }

    async fn log_in(&mut self, credentials: &Credentials) -> Result<(), ClientError> {
        let address = self.address.clone();
        let failed = |error| failed(&address, &error);
        let login = Box::pin(credentials.current_login()).await.map_err(failed)?;
        if let Some(mut exchange) = login.as_ref().map(LoginExchange::new) {
            let mut response = BufSlice::empty();
            while let Some(request) = exchange.next_request(&response).map_err(failed)? {
                response = self.kafka(request).await?;
            }
            self.renewal_time = exchange.renewal_time();
        }
        Ok(())
    }

    pub(super) fn into_stream(self) -> Box<dyn Stream> {
        self.stream
    }

    fn unexpected(&self, cause: &str) -> ClientError {
        ClientError::protocol(&self.address, cause)
    }

    /// A Kafka request and its response.
    pub(super) async fn kafka(&mut self, request: Vec<BufSlice>) -> Result<BufSlice, ClientError> {
        if !self.is_native {
            let address = self.address.clone();
            return self
                .exchange_kafka(&concat(&request))
                .await
                .map_err(|error| failed(&address, &error));
        }
        let frame = self.exchange(&concat(&envelope::wrap(0, 0, request))).await?;
        if frame.header.is(Api::Envelope) && frame.tail().len() >= kafka::LENGTH {
            Ok(BufSlice::copy_of(&frame.tail()))
        } else {
            Err(self.unexpected("the response is not a Kafka response"))
        }
    }

    async fn exchange_kafka(&mut self, request: &[u8]) -> io::Result<BufSlice> {
        self.stream.write_all(request).await?;
        self.stream.flush().await?;
        let mut start = [0; kafka::LENGTH];
        self.stream.read_exact(&mut start).await?;
        let len = u32::from_be_bytes(start) as usize;
        if len > self.max_frame {
            return Err(io::Error::other(
                "the response is not Kafka's; check the port and security.protocol",
            ));
        }
        let mut frame = AppendBuf::with_capacity(start.len() + len);
        frame.append(&start);
        self.stream.read_exact(&mut frame.spare()[..len]).await?;
        frame.advance(len);
        Ok(frame.freeze())
    }

    /// Requests a partition's epoch report. The channel must be connected to the partition's shard.
    pub(super) async fn report(&mut self, partition: PartitionId) -> Result<Report, ClientError> {
        self.exchange_json(
            &report::request(partition),
            Api::PartitionReport,
            "to report its epochs",
        )
        .await
    }

    pub(super) async fn call<R: JsonRequest>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        self.exchange_json(&request.encode(), R::API, "for this command")
            .await
    }

    async fn exchange_json<T: serde::de::DeserializeOwned>(
        &mut self,
        request: &[BufSlice],
        api: Api,
        purpose: &str,
    ) -> Result<T, ClientError> {
        let frame = self.exchange(&concat(request)).await?;
        if frame.header.is(api) {
            return serde_json::from_slice(&frame.tail())
                .map_err(|error| self.unexpected(&error.to_string()));
        }
        Err(match Response::decode(Api::Hello, &frame) {
            Ok(Response::Refused(refusal)) if refusal.error != Some(WireError::UnsupportedVersion) => {
                refusal.into()
            }
            _ => ClientError::refused(
                WireError::UnsupportedVersion,
                &format!("the broker is too old {purpose}; upgrade it"),
            ),
        })
    }

    async fn exchange(&mut self, request: &[u8]) -> Result<Frame<Bytes>, ClientError> {
        let failed = |error| failed(&self.address, &error);
        let framing = |error| ClientError::protocol(&self.address, error);
        let sent = self
            .stream
            .write_all(request)
            .await
            .and(self.stream.flush().await);
        // Read even after a failed write: a TLS alert may give the cause.
        let mut start = [0; 4];
        self.stream
            .read_exact(&mut start)
            .await
            .and(sent)
            .map_err(failed)?;
        if tls::NOT_TLS_ALERT.starts_with(&start) && request.get(5) == Some(&Api::Hello.number()) {
            return Err(failed(rejected(format!(
                "{} (--command-config)",
                tls::PLAINTEXT_ON_TLS
            ))));
        }
        Header::peek(&start, self.max_frame).map_err(framing)?;
        let mut frame = start.to_vec();
        frame.resize(start.len() + u32::from_le_bytes(start) as usize, 0);
        self.stream
            .read_exact(&mut frame[start.len()..])
            .await
            .map_err(failed)?;
        Frame::open(Bytes::from(frame), self.max_frame).map_err(framing)
    }
}
