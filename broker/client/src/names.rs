//! Resolves host names, so that a slow or failed name server delays only the first connection to a host.
//!
//! A lookup runs on a thread of its own and outlives its caller, so that no timeout wastes it.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::ClientError;

/// How long a lookup may take before the last known addresses stand in for it.
const PATIENCE: Duration = Duration::from_millis(100);
/// Connections that begin this soon after a lookup share its result.
const REUSE: Duration = Duration::from_millis(50);

static SYSTEM: Resolver = Resolver::new(|host| Ok((host, 0).to_socket_addrs()?.collect()));

/// The addresses of `HOST:PORT`. Call it before a connect timeout begins: the first lookup takes as long as the system's resolver does.
pub async fn resolve(address: &str) -> Result<Vec<SocketAddr>, ClientError> {
    SYSTEM.resolve(address).await
}

/// Whether `HOST:PORT` has no address yet, because its lookup is still running.
pub fn is_resolving(address: &str) -> bool {
    let hosts = SYSTEM.hosts.lock().unwrap_or_else(PoisonError::into_inner);
    let host = split(address).and_then(|(name, _)| Some(hosts.get(name)?.borrow()));
    host.is_some_and(|it| it.known.is_err() && it.ended_at.is_none())
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

/// A name, and its latest lookup.
struct Host {
    /// The last addresses that it had, or why it never had any.
    known: Result<Vec<SocketAddr>, String>,
    began_at: Instant,
    ended_at: Option<Instant>,
}

impl Host {
    fn on_lookup(&mut self, found: io::Result<Vec<SocketAddr>>) {
        if found.is_ok() || self.known.is_err() {
            self.known = found.map_err(|error| format!("the DNS lookup failed: {error}"));
        }
        self.ended_at = Some(Instant::now());
    }
}

type Lookup = fn(&str) -> io::Result<Vec<SocketAddr>>;

struct Resolver {
    lookup: Lookup,
    hosts: Mutex<BTreeMap<String, watch::Sender<Host>>>,
}

impl Resolver {
    const fn new(lookup: Lookup) -> Resolver {
        Resolver {
            lookup,
            hosts: Mutex::new(BTreeMap::new()),
        }
    }

    async fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, ClientError> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let failed = |cause: String| ClientError::Resolve {
            address: address.to_owned(),
            cause,
        };
        let (name, port) = split(address).ok_or_else(|| failed("invalid socket address".to_owned()))?;
        let mut host = self.refresh(name);
        let (is_known, began_at) = {
            let host = host.borrow();
            (host.known.is_ok(), host.began_at)
        };
        tokio::select! {
            _ = host.wait_for(|it| it.ended_at.is_some() || it.began_at != began_at) => {}
            () = tokio::time::sleep_until((began_at + PATIENCE).into()), if is_known => {}
        }
        let mut targets = host.borrow().known.clone().map_err(failed)?;
        targets.iter_mut().for_each(|target| target.set_port(port));
        Ok(targets)
    }

    /// Begins a lookup, unless one is running or has just ended.
    fn refresh(&self, name: &str) -> watch::Receiver<Host> {
        let mut hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due =
            |host: &watch::Sender<Host>| host.borrow().ended_at.is_some_and(|at| at.elapsed() > REUSE);
        if hosts.get(name).is_none_or(is_due) {
            let began_at = Instant::now();
            let unknown = || {
                watch::Sender::new(Host {
                    known: Err(String::new()),
                    began_at,
                    ended_at: None,
                })
            };
            let host = hosts.entry(name.to_owned()).or_insert_with(unknown);
            host.send_modify(|it| (it.began_at, it.ended_at) = (began_at, None));
            self.spawn_lookup(name.to_owned(), host);
        }
        hosts[name].subscribe()
    }

    fn spawn_lookup(&self, name: String, host: &watch::Sender<Host>) {
        let (lookup, sender) = (self.lookup, host.clone());
        let spawned = std::thread::Builder::new().name("dns".to_owned()).spawn(move || {
            let found = lookup(&name);
            sender.send_modify(|it| it.on_lookup(found));
        });
        if let Err(error) = spawned {
            host.send_modify(|it| it.on_lookup(Err(error)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    /// Each lookup blocks until it is sent the last byte of its address, or a failure.
    static ANSWERS: Mutex<Option<Receiver<Option<u8>>>> = Mutex::new(None);

    fn lookup(_: &str) -> io::Result<Vec<SocketAddr>> {
        let answer = ANSWERS.lock().unwrap().as_ref().unwrap().recv().ok().flatten();
        Ok(vec![
            ([127, 0, 0, answer.ok_or(io::ErrorKind::TimedOut)?], 0).into(),
        ])
    }

    #[tokio::test]
    async fn the_last_address_stands_in_for_a_slow_or_failed_lookup() {
        let (resolver, (answers, receiver)) = (Resolver::new(lookup), channel());
        *ANSWERS.lock().unwrap() = Some(receiver);
        let resolve = async || {
            tokio::time::sleep(2 * REUSE).await;
            resolver
                .resolve("broker.test:7")
                .await
                .map(|it| it[0].to_string())
        };
        answers.send(None).unwrap();
        assert!(resolve().await.unwrap_err().to_string().contains("DNS"));

        // The lookup of a caller that gave up still counts.
        assert!(tokio::time::timeout(3 * PATIENCE, resolve()).await.is_err());
        answers.send(Some(1)).unwrap();
        assert_eq!(resolve().await.unwrap(), "127.0.0.1:7");
        assert_eq!(resolve().await.unwrap(), "127.0.0.1:7");
        answers.send(None).unwrap();
        assert_eq!(resolve().await.unwrap(), "127.0.0.1:7");

        answers.send(Some(2)).unwrap();
        let moves = async { while resolve().await.unwrap() != "127.0.0.2:7" {} };
        tokio::time::timeout(Duration::from_secs(30), moves)
            .await
            .expect("the new address is used");
    }
}
