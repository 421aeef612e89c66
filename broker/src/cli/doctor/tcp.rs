//! The TCP settings that cost a distant client or follower further round trips.

use ringfence_engine::io::probe::Finding;

use super::advice::{Check, set};
use super::host::Host;
use super::tuning::Chosen;

const TCP: Check = Check("TCP");
const SLOW_START: &str = "/proc/sys/net/ipv4/tcp_slow_start_after_idle";
/// What a leader may have on its way to one follower.
const WINDOW_BYTES: u64 = 16 << 20;

pub(super) fn examine(host: &Host, chosen: &Chosen) -> Vec<Finding> {
    let mut findings = vec![slow_start(host)];
    findings.push(match chosen.send_bytes {
        Some(bytes) => fixed(host, "socket.send.buffer.bytes", bytes, "wmem_max", bytes),
        None => buffer(host, "tcp_wmem"),
    });
    // Both settings share a limit, which the second command must not lower again.
    let most = chosen
        .receive_bytes
        .max(chosen.replica_receive_bytes)
        .unwrap_or(0);
    let receive = |key: &str, bytes: usize| fixed(host, key, bytes, "rmem_max", most);
    findings.push(match chosen.replica_receive_bytes {
        Some(bytes) => receive("replica.socket.receive.buffer.bytes", bytes),
        None => buffer(host, "tcp_rmem"),
    });
    findings.extend(
        chosen
            .receive_bytes
            .map(|bytes| receive("socket.receive.buffer.bytes", bytes)),
    );
    findings
}

/// A buffer that a setting fixes is bounded by `limit` alone, whatever `tcp_wmem` and `tcp_rmem` allow.
fn fixed(host: &Host, key: &str, bytes: usize, limit: &str, wanted: usize) -> Finding {
    let file = format!("/proc/sys/net/core/{limit}");
    let Some(most) = host.read(&file).and_then(|it| it.parse::<usize>().ok()) else {
        return TCP.unreadable(file);
    };
    let mut found = format!("{key} fixes the buffer at {} KiB", bytes >> 10);
    if most < bytes {
        return TCP.warn(
            format!("{found}, but {limit} grants only {} KiB", most >> 10),
            set(file, &wanted.to_string()),
        );
    }
    if (bytes as u64) < WINDOW_BYTES {
        found += ", so a round trip carries no more than that; -1 lets the kernel size it";
    }
    TCP.ok(found)
}

fn slow_start(host: &Host) -> Finding {
    match host.read(SLOW_START).as_deref() {
        None => TCP.unreadable(SLOW_START),
        Some("0") => TCP.ok("tcp_slow_start_after_idle is off".to_owned()),
        Some(_) => TCP.warn(
            "tcp_slow_start_after_idle is on, so after a pause a large batch takes several round trips"
                .to_owned(),
            set(SLOW_START, "0"),
        ),
    }
}

fn buffer(host: &Host, name: &str) -> Finding {
    let file = format!("/proc/sys/net/ipv4/{name}");
    let text = host.read(&file).unwrap_or_default();
    let sizes: Vec<_> = text
        .split_whitespace()
        .filter_map(|it| it.parse::<u64>().ok())
        .collect();
    let [least, first, most] = sizes[..] else {
        return TCP.unreadable(file);
    };
    let found = format!("{name} allows {} KiB per connection", most >> 10);
    if most < WINDOW_BYTES {
        TCP.warn(
            format!("{found}, so a distant client or follower gets no more than that in a round trip"),
            set(file, &format!("{least} {first} {WINDOW_BYTES}")),
        )
    } else {
        TCP.ok(found)
    }
}
