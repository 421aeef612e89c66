//! A server that only acknowledges: what the kernel and the load generator allow any broker.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::thread;

use ringfence_broker::client::Credentials;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use super::admin::Topic;
use super::endpoint::Endpoint;
use super::measurement::Produced;
use super::plan::Plan;

const PRODUCE: i16 = 0;
/// Bodies of zeros say "no error": to ApiVersions without any API, and to Produce as far as the generator reads it.
const VERSIONS_BYTES: usize = 6;
const PRODUCED_BYTES: usize = 48;

/// Runs the plan's producers against the server, which has one thread.
pub(crate) fn measure(plan: &Plan<'_>) -> io::Result<Produced> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let endpoint = Endpoint::new(listener.local_addr()?, Credentials::default());
    let topic = Topic {
        name: "sink".into(),
        id: [0; 16],
        leaders: vec![(endpoint, vec![0])],
    };
    let plan = Plan {
        topic: Some(&topic),
        producers: plan.producers,
        length: plan.length,
        ..Plan::default()
    };
    let (stop, stopped) = oneshot::channel::<()>();
    let server = thread::spawn(move || serve(listener, stopped));
    let measured = plan.run();
    drop(stop);
    server.join().expect("the server does not panic")?;
    Ok(measured?.produce.expect("the plan has a topic"))
}

fn serve(listener: TcpListener, mut stopped: oneshot::Receiver<()>) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    runtime.block_on(async {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        loop {
            tokio::select! {
                accepted = listener.accept() => drop(tokio::spawn(acknowledge(accepted?.0))),
                _ = &mut stopped => return Ok(()),
            }
        }
    })
}

/// Ends with an error when the client closes the connection.
async fn acknowledge(socket: TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let mut socket = BufReader::with_capacity(256 << 10, socket);
    loop {
        let (length, api) = (socket.read_u32().await?, socket.read_i16().await?);
        let (_version, correlation) = (socket.read_i16().await?, socket.read_u32().await?);
        let mut left = length.saturating_sub(8) as usize;
        while left > 0 {
            let count = socket.fill_buf().await?.len().min(left);
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            socket.consume(count);
            left -= count;
        }
        let body = if api == PRODUCE {
            PRODUCED_BYTES
        } else {
            VERSIONS_BYTES
        };
        let mut response = [0; 8 + PRODUCED_BYTES];
        response[..4].copy_from_slice(&(4 + body as u32).to_be_bytes());
        response[4..8].copy_from_slice(&correlation.to_be_bytes());
        socket.write_all(&response[..8 + body]).await?;
    }
}
