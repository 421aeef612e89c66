//! Makes the balancer's plans on a thread of their own.

use std::io;
use std::time::Duration;

use ringfence_client::{Client, ClientConfig, ClientError, executor};
use ringfence_core::controller::planner::{self, Layout, Move};
use tokio::sync::mpsc::UnboundedSender;

use crate::console::OwnBroker;

const SIZES_TIMEOUT: Duration = Duration::from_secs(10);
/// Shards have priority.
const NICE: i32 = 10;

pub(super) fn start(
    mut layout: Layout,
    broker: OwnBroker,
    plans: UnboundedSender<Vec<Move>>,
) -> io::Result<()> {
    let plan = move || {
        // Lowering a priority needs no privilege.
        let _ = rustix::process::setpriority_process(None, NICE);
        if let Err(error) =
            executor::run(measure(&mut layout, &broker)).and_then(|it| it.map_err(io::Error::other))
        {
            tracing::warn!(%error, "cannot measure the partitions; planning without their sizes");
        }
        // The term may have ended.
        let _ = plans.send(planner::plan(&layout));
    };
    std::thread::Builder::new()
        .name("planner".to_owned())
        .spawn(plan)
        .map(drop)
}

async fn measure(layout: &mut Layout, broker: &OwnBroker) -> Result<(), ClientError> {
    let client = Client::connect_with(ClientConfig::new(&broker.address), (broker.credentials)()).await?;
    let cluster = client.cluster_view(SIZES_TIMEOUT).await?;
    for partition in &mut layout.partitions {
        partition.bytes = cluster.bytes(
            partition.id,
            &partition
                .replicas
                .iter()
                .copied()
                .map(|it| it.0)
                .collect::<Vec<_>>(),
        );
    }
    Ok(())
}
