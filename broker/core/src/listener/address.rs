//! Resource usage per client address, so that one address cannot exhaust a shared limit.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::{AddAssign, SubAssign};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

/// All local clients have one of these addresses, so no default limit applies to them.
pub fn is_localhost(address: IpAddr) -> bool {
    address.to_canonical() == Ipv4Addr::LOCALHOST || address == Ipv6Addr::LOCALHOST
}

#[derive(Debug, Default)]
pub struct PerAddress(Mutex<HashMap<IpAddr, Arc<AtomicUsize>>>);

impl PerAddress {
    pub(super) fn share(&self, address: IpAddr) -> Share {
        let mut totals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if totals.len() == totals.capacity() {
            totals.retain(|_, total| Arc::strong_count(total) > 1);
            let live = totals.len();
            totals.reserve(live);
        }
        Share {
            own: 0,
            total: Arc::clone(totals.entry(address.to_canonical()).or_default()),
        }
    }

    /// Adds one to the address's count, unless it has reached `max`.
    pub fn admit(&self, address: IpAddr, max: usize) -> Option<Share> {
        let mut share = self.share(address);
        share += 1;
        (share.total() <= max).then_some(share)
    }

    /// Like [`PerAddress::admit`], but localhost is exempt.
    pub fn admit_remote(&self, address: IpAddr, max: usize) -> Option<Share> {
        self.admit(address, if is_localhost(address) { usize::MAX } else { max })
    }
}

/// One connection's part of its address's total, released when dropped.
#[derive(Debug)]
pub struct Share {
    own: usize,
    total: Arc<AtomicUsize>,
}

impl Share {
    pub(super) fn own(&self) -> usize {
        self.own
    }

    pub(super) fn total(&self) -> usize {
        self.total.load(Relaxed)
    }
}

impl AddAssign<usize> for Share {
    fn add_assign(&mut self, amount: usize) {
        self.own += amount;
        self.total.fetch_add(amount, Relaxed);
    }
}

impl SubAssign<usize> for Share {
    fn sub_assign(&mut self, amount: usize) {
        self.own -= amount;
        self.total.fetch_sub(amount, Relaxed);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total.fetch_sub(self.own, Relaxed);
    }
}
