//! The busiest topics, clients, users and connections of a shard.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ringfence_protocol::native::traffic::{Disk, MAX_ROWS, Row, Source, Traffic, TrafficRequest, Usage};

use super::{Account, Accounting, Client};
use crate::metadata_cache::MetadataCache;
use crate::security::Access;

fn busiest<T>(
    request: &TrafficRequest,
    items: impl Iterator<Item = (T, Usage)>,
    name: impl Fn(T) -> Source,
) -> Vec<Row> {
    let (mut items, limit) = (Vec::from_iter(items), request.limit.min(MAX_ROWS));
    if items.len() > limit {
        items.select_nth_unstable_by_key(limit, |(_, usage)| request.sort.key(usage));
    }
    items
        .into_iter()
        .take(limit)
        .map(|(item, usage)| Row {
            source: name(item),
            usage,
        })
        .collect()
}

fn of_user(user: &str) -> Source {
    Source {
        user: Some(user.to_owned()),
        ..Source::default()
    }
}

fn of_client(client: &Client) -> Source {
    Source {
        client_id: Some(String::from_utf8_lossy(&client.id).into_owned()),
        ..of_user(&client.user)
    }
}

impl Accounting {
    /// A connection has no account before its first request.
    pub(crate) fn report(
        &mut self,
        (now, metadata): (u64, &MetadataCache),
        (request, access): (&TrafficRequest, &Access),
        connections: &[(SocketAddr, Option<&Account>)],
    ) -> Traffic {
        self.sweep(now);
        let node = metadata.node();
        let topics = self.topics.iter().filter_map(|(id, meter)| {
            let name = &metadata.topic(*id)?.name;
            (request.topic.as_ref().is_none_or(|wanted| wanted == name) && access.sees(name))
                .then(|| (name, meter.usage(now)))
        });
        let clients = || {
            self.clients
                .values()
                .map(|client| (&**client, client.meter.usage(now)))
        };
        let mut users: BTreeMap<&str, Usage> = BTreeMap::new();
        clients().for_each(|(client, usage)| *users.entry(&client.user).or_default() += usage);
        let open = connections.iter().map(|it| {
            (
                *it,
                it.1.map(|account| account.connection.usage(now))
                    .unwrap_or_default(),
            )
        });
        let disk = node.space.capacity().map(|(total_bytes, free_bytes)| {
            (
                node.node,
                Disk {
                    total_bytes,
                    free_bytes,
                },
            )
        });
        Traffic {
            shards: Vec::new(),
            topics: busiest(request, topics, |name| Source {
                topic: Some(name.clone()),
                ..Source::default()
            }),
            clients: busiest(request, clients(), of_client),
            users: busiest(request, users.into_iter(), of_user),
            connections: busiest(request, open, |(peer, account)| Source {
                address: Some(peer.to_string()),
                broker: Some(node.node.0),
                ..account.map(|it| of_client(&it.client)).unwrap_or_default()
            }),
            open_connections: connections.len(),
            disks: disk.into_iter().map(|(node, disk)| (node.0, disk)).collect(),
        }
    }
}
