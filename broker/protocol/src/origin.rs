//! Where a described setting comes from.

/// Where a value comes from, with Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Topic = 1,
    DynamicBroker = 2,
    DynamicCluster = 3,
    Broker = 4,
    Default = 5,
    Logger = 6,
    Group = 8,
}
