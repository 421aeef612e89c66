//! A slow link: connections through it reach a broker, and every byte takes as long as the test says.
//!
//! It stands where a broker says that it is (`--advertised-native`), so clients and other brokers come through it. Its threads end with
//! their connections; it takes no new ones once it is dropped.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use crate::process::own_address;

#[derive(Debug, Default)]
struct State {
    delay_ms: AtomicU64,
    carried: AtomicU64,
    over: AtomicBool,
}

/// The way to one address.
#[derive(Debug)]
pub struct Relay {
    /// Where it listens.
    pub address: SocketAddr,
    state: Arc<State>,
}

impl Relay {
    /// A way to `target` that costs no time yet.
    ///
    /// # Panics
    /// When there is no free port.
    #[must_use]
    pub fn to(target: SocketAddr) -> Relay {
        let listener = TcpListener::bind((own_address(), 0)).expect("there are free ports");
        let address = listener.local_addr().expect("it is bound");
        let state = Arc::new(State::default());
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if shared.over.load(Ordering::Relaxed) {
                    return;
                }
                // Nobody there: the client finds its connection closed.
                if let Ok(broker) = TcpStream::connect(target) {
                    let _ = join(&client, &broker, &shared);
                }
            }
        });
        Relay { address, state }
    }

    /// From now on every byte takes this long, in either direction.
    pub fn delay(&self, time: Duration) {
        let time = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        self.state.delay_ms.store(time, Ordering::Relaxed);
    }

    /// Bytes that went through so far.
    #[must_use]
    pub fn carried(&self) -> u64 {
        self.state.carried.load(Ordering::Relaxed)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.state.over.store(true, Ordering::Relaxed);
        // Wakes it, so that it notices.
        let _ = TcpStream::connect(self.address);
    }
}

fn join(a: &TcpStream, b: &TcpStream, state: &Arc<State>) -> io::Result<()> {
    a.set_nodelay(true)?;
    b.set_nodelay(true)?;
    carry(a.try_clone()?, b.try_clone()?, Arc::clone(state));
    carry(b.try_clone()?, a.try_clone()?, Arc::clone(state));
    Ok(())
}

/// Carries bytes one way; reading goes on while earlier ones are still on their way.
fn carry(mut from: TcpStream, mut to: TcpStream, state: Arc<State>) {
    let (sender, pieces) = channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(read) = from.read(&mut buffer)
            && read > 0
        {
            let delay = Duration::from_millis(state.delay_ms.load(Ordering::Relaxed));
            state.carried.fetch_add(read as u64, Ordering::Relaxed);
            if sender
                .send((Instant::now() + delay, buffer[..read].to_vec()))
                .is_err()
            {
                return;
            }
        }
    });
    thread::spawn(move || {
        for (due, bytes) in pieces {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        // The other end hears that this one is gone.
        let _ = to.shutdown(Shutdown::Both);
    });
}
