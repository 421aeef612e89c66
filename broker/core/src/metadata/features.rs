//! Feature levels: what every broker of a cluster has to support before the cluster uses it.
//!
//! A broker announces its level above the 48 random bits of its incarnation id. Every release sends that id with each
//! heartbeat and stores it unchanged in the broker's record, so the controller knows the level of absent brokers too,
//! and no format changes.

const RANDOM_BITS: u32 = 48;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FeatureLevel(u64);

impl FeatureLevel {
    /// That of 0.7.0, the oldest release that may share a cluster with this one.
    pub(crate) const OLDEST: FeatureLevel = FeatureLevel(9);
    const CURRENT: FeatureLevel = FeatureLevel::OLDEST;

    pub(crate) fn of(incarnation: u64) -> FeatureLevel {
        FeatureLevel(incarnation >> RANDOM_BITS)
    }

    pub(crate) fn incarnation_id(self, random: u64) -> u64 {
        self.0 << RANDOM_BITS | random & ((1 << RANDOM_BITS) - 1)
    }
}

/// The major and minor version of [`FeatureLevel::OLDEST`].
const OLDEST_RELEASE: [u32; 2] = [0, 7];

/// Why `whom` cannot share a cluster with this broker.
pub fn too_old(whom: &str) -> String {
    let [major, minor] = OLDEST_RELEASE;
    format!(
        "{whom} runs a release before {major}.{minor}.0, which cannot share a cluster with {}: upgrade every broker to \
         {major}.{minor}.0 first, or stop all brokers and upgrade them at once",
        env!("CARGO_PKG_VERSION")
    )
}

/// Whether a controller is too old, by the software in its Hello response, such as `ringfence/0.5.0`.
pub fn is_too_old(software: &str) -> bool {
    let version = software.trim_start_matches("ringfence/").split('.');
    let numbers: Result<Vec<u32>, _> = version.take(2).map(str::parse).collect();
    numbers.is_ok_and(|it| it[..] < OLDEST_RELEASE[..])
}

/// An incarnation id that announces this build's feature level, from the low 48 bits of `random`.
#[must_use]
pub fn incarnation_id(random: u64) -> u64 {
    FeatureLevel::CURRENT.incarnation_id(random)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_is_too_old_only_before_the_previous_release() {
        let versions = ["0.1.0", "0.6.9", "0.7.0", "0.7.0-rc1", "0.10.0", "1.0.0"];
        let found = versions.map(|it| is_too_old(&format!("ringfence/{it}")));
        assert_eq!(found, [true, true, false, false, false, false]);
    }
}
