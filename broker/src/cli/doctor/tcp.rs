//! The TCP settings that cost a distant client or follower further round trips.

use ringfence_engine::io::probe::Finding;

use super::advice::{Check, set};
use super::host::Host;

const TCP: Check = Check("TCP");
const SLOW_START: &str = "/proc/sys/net/ipv4/tcp_slow_start_after_idle";
/// What a leader may have on its way to one follower.
const WINDOW_BYTES: u64 = 16 << 20;

pub(super) fn examine(host: &Host) -> Vec<Finding> {
    vec![
        slow_start(host),
        buffer(host, "tcp_wmem"),
        buffer(host, "tcp_rmem"),
    ]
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
    let sizes = Vec::from_iter(text.split_whitespace().filter_map(|it| it.parse::<u64>().ok()));
    let [least, first, most] = sizes[..] else {
        return TCP.unreadable(file);
    };
    let found = format!("{name} allows {} KiB per connection", most >> 10);
    match most < WINDOW_BYTES {
        true => TCP.warn(
            format!("{found}, so a distant follower gets no more than that in a round trip"),
            set(file, &format!("{least} {first} {WINDOW_BYTES}")),
        ),
        false => TCP.ok(found),
    }
}
