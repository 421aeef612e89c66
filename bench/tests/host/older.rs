//! A proxy that makes a broker look like a product with fewer protocol versions.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use ringfence_harness::process::{Setup, free_address, scratch};

use crate::kafka_load::bench;

/// Produce and Metadata, with their newest versions.
const LIMITS: [(u8, u8); 2] = [(0, 7), (3, 8)];
const API_VERSIONS: u8 = 18;
const DELETE_TOPICS: u8 = 20;
const NOT_CONTROLLER: u8 = 41;

fn frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut body = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut body)?;
    Ok([&length[..], &body].concat())
}

fn limit(key: u8) -> u8 {
    LIMITS
        .iter()
        .find(|limit| limit.0 == key)
        .map_or(u8::MAX, |limit| limit.1)
}

/// The first deletion is refused, as by a broker that does not forward it to the controller.
fn relay(mut client: TcpStream, broker: SocketAddr, has_refused: &AtomicBool) -> io::Result<()> {
    let mut broker = TcpStream::connect(broker)?;
    loop {
        let request = frame(&mut client)?;
        let (key, version) = (request[5], request[7]);
        assert!(version <= limit(key), "version {version} of API {key}");
        if key == DELETE_TOPICS && !has_refused.swap(true, Ordering::Relaxed) {
            // Length, correlation id, throttle time, one topic, and its empty name with the error.
            let fields = [16, 0, 0, 1, u32::from(NOT_CONTROLLER)];
            client.write_all(fields.map(u32::to_be_bytes).as_flattened())?;
            continue;
        }
        broker.write_all(&request)?;
        let mut response = frame(&mut broker)?;
        if key == API_VERSIONS {
            for entry in response[14..].chunks_mut(6) {
                entry[5] = entry[5].min(limit(entry[1]));
            }
        }
        client.write_all(&response)?;
    }
}

#[test]
fn a_broker_with_older_versions_and_no_forwarding_is_loaded() {
    let (dir, proxy) = (scratch(), free_address());
    let listener = TcpListener::bind(proxy).expect("a free port");
    let broker = Setup::new(dir.path())
        .small()
        .args(&["--advertised-kafka", &proxy.to_string()])
        .start();
    let (is_done, has_refused) = (AtomicBool::new(false), AtomicBool::new(false));
    let output = thread::scope(|scope| {
        scope.spawn(|| {
            for client in listener
                .incoming()
                .flatten()
                .take_while(|_| !is_done.load(Ordering::SeqCst))
            {
                scope.spawn(|| relay(client, broker.setup.kafka, &has_refused));
            }
        });
        let output = bench(&format!(
            "load --kafka {proxy} --batch-bytes 1KiB --batches-per-request 3 --bytes 30KiB"
        ));
        is_done.store(true, Ordering::SeqCst);
        TcpStream::connect(proxy).expect("the proxy wakes");
        output
    });
    assert_eq!(output.code, 0, "{}", output.stderr);
    assert!(!broker.run("topics list", "").contains("load-"));
}
