//! A small S3 in memory that counts requests, and refuses or delays them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use ringfence_harness::process::{Setup, free_address};

pub(super) const URL: &str = "s3://logs/prod";
pub(super) const DENIED: (u16, &str) = (403, "AccessDenied");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Put,
    Get,
    List,
    Delete,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Link {
    #[default]
    Fast,
    /// 250 kB/s for each request.
    Slow,
    Silent,
    SilentAfterHeaders,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// Each with its key or prefix.
    pub(super) requests: Vec<(Kind, String)>,
    /// With a status and an error code.
    pub(super) refused: Option<(Kind, (u16, &'static str))>,
    pub(super) quota: Option<usize>,
    pub(super) overwrites: bool,
    pub(super) lists_backwards: bool,
    pub(super) redirects_to: Option<SocketAddr>,
    pub(super) link: Link,
    is_closed: bool,
}

pub(super) struct Mock {
    pub(super) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Mock {
    pub(super) fn start() -> Mock {
        let (address, state) = (free_address(), Arc::<Mutex<State>>::default());
        let (listener, shared) = (
            TcpListener::bind(address).expect("a free port"),
            Arc::clone(&state),
        );
        thread::spawn(move || {
            for stream in listener
                .incoming()
                .flatten()
                .take_while(|_| !lock(&shared).is_closed)
            {
                let state = Arc::clone(&shared);
                thread::spawn(move || serve(&stream, &state));
            }
        });
        Mock { address, state }
    }

    /// With an endpoint and credentials, the client asks no metadata service.
    pub(super) fn options(&self, more: &str) -> String {
        format!(
            "endpoint=http://{},allow_http=true,region=us-east-1,access_key_id=test,secret_access_key=test,{more}",
            self.address
        )
    }

    pub(super) fn configure(&self, setup: Setup, more: &str) -> Setup {
        let setup = setup.small().wrapper(&["env", "-i"]);
        setup
            .config(super::GRACE, "0")
            .text("remote.storage.url", URL)
            .text("remote.storage.options", self.options(more))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        self.state().is_closed = true;
        // Wakes the listener's thread.
        let _ = TcpStream::connect(self.address);
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

struct Request {
    kind: Kind,
    key: String,
    /// The parameters of the query, and the headers.
    fields: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl Request {
    fn read(source: &mut BufReader<&TcpStream>) -> Option<Request> {
        let head: Vec<_> = source
            .by_ref()
            .lines()
            .map_while(Result::ok)
            .take_while(|it| !it.is_empty())
            .collect();
        let mut words = head.first()?.split(' ');
        let (method, target) = (words.next()?, words.next()?.replace("%2F", "/"));
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let parameters = query.split('&').filter_map(|it| it.split_once('='));
        let fields = parameters.chain(head.iter().filter_map(|it| it.split_once(": ")));
        let fields = BTreeMap::from_iter(fields.map(|(name, value)| (name.to_lowercase(), value.to_owned())));
        let mut body = vec![0; fields.get("content-length").map_or(Ok(0), |it| it.parse()).ok()?];
        source.read_exact(&mut body).ok()?;
        let (kind, key) = match (method, fields.get("prefix")) {
            (_, Some(prefix)) => (Kind::List, prefix.as_str()),
            ("PUT", _) => (Kind::Put, path),
            ("GET", _) => (Kind::Get, path),
            _ => (Kind::Delete, ""),
        };
        let key = key.trim_start_matches("/logs/").to_owned();
        Some(Request {
            kind,
            key,
            fields,
            body,
        })
    }

    fn field(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }
}

/// A status, further headers and a body.
type Response = (u16, String, Vec<u8>);

fn xml(status: u16, element: &str, content: &str) -> Response {
    (
        status,
        String::new(),
        format!("<{element}>{content}</{element}>").into_bytes(),
    )
}

fn error((status, code): (u16, &str)) -> Response {
    xml(status, "Error", &format!("<Code>{code}</Code>"))
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut source = BufReader::new(stream);
    while let Some(request) = Request::read(&mut source) {
        let link = lock(state).link;
        let transfer = |bytes: &[u8]| {
            if link == Link::Slow {
                thread::sleep(Duration::from_micros(4 * bytes.len() as u64));
            }
        };
        if link == Link::Silent {
            continue;
        }
        transfer(&request.body);
        let (status, headers, body) = lock(state).respond(request);
        let head = format!(
            "HTTP/1.1 {status} X\r\nContent-Length: {}\r\nETag: \"1\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n{headers}\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes())?;
        for piece in body.chunks(16_384).filter(|_| link != Link::SilentAfterHeaders) {
            transfer(piece);
            stream.write_all(piece)?;
        }
    }
    Ok(())
}

impl State {
    pub(super) fn bytes(&self) -> usize {
        self.objects.values().map(Vec::len).sum()
    }

    /// The objects whose key has this part.
    pub(super) fn count(&self, part: &str) -> usize {
        self.objects.keys().filter(|it| it.contains(part)).count()
    }

    fn respond(&mut self, request: Request) -> Response {
        self.requests.push((request.kind, request.key.clone()));
        if let Some(address) = self.redirects_to {
            return (
                307,
                format!("Location: http://{address}/logs/{}\r\n", request.key),
                Vec::new(),
            );
        }
        if let Some((_, refusal)) = self.refused.filter(|(kind, _)| *kind == request.kind) {
            return error(refusal);
        }
        match request.kind {
            Kind::Put if self.quota.is_some_and(|it| self.bytes() > it) => error((403, "QuotaExceeded")),
            Kind::Put if self.objects.contains_key(&request.key) && !self.overwrites => {
                error((412, "PreconditionFailed"))
            }
            Kind::Put => {
                self.objects.insert(request.key, request.body);
                (200, String::new(), Vec::new())
            }
            Kind::Get => self.get(&request),
            Kind::List => self.list(&request),
            Kind::Delete => {
                let body = String::from_utf8_lossy(&request.body);
                for (key, _) in body.split("<Key>").filter_map(|it| it.split_once("</Key>")) {
                    self.objects.remove(key);
                }
                let keys = body.split("<Object>").filter_map(|it| it.split_once("</Object>"));
                xml(
                    200,
                    "DeleteResult",
                    &String::from_iter(keys.flat_map(|(key, _)| ["<Deleted>", key, "</Deleted>"])),
                )
            }
        }
    }

    fn get(&self, request: &Request) -> Response {
        let Some(bytes) = self.objects.get(&request.key) else {
            return error((404, "NoSuchKey"));
        };
        let Some((first, last)) = request
            .field("range")
            .trim_start_matches("bytes=")
            .split_once('-')
        else {
            return (200, String::new(), bytes.clone());
        };
        let [first, last] =
            [first, last].map(|it| it.parse::<usize>().expect("an offset").min(bytes.len() - 1));
        (
            206,
            format!("Content-Range: bytes {first}-{last}/{}\r\n", bytes.len()),
            bytes[first..=last].to_vec(),
        )
    }

    fn list(&self, request: &Request) -> Response {
        let (prefix, is_shallow) = (&request.key, !request.field("delimiter").is_empty());
        let objects = self
            .objects
            .iter()
            .filter(|(key, _)| key.as_str() > request.field("start-after"));
        let rows = BTreeSet::from_iter(objects.filter_map(|(key, bytes)| {
            Some(match key.strip_prefix(prefix)?.split_once('/').filter(|_| is_shallow) {
                Some((name, _)) => format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>"),
                None => format!("<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>", bytes.len()),
            })
        }));
        let mut rows = Vec::from_iter(rows);
        if self.lists_backwards {
            rows.reverse();
        }
        xml(200, "ListBucketResult", &rows.concat())
    }
}
