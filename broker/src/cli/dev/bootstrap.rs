//! One set of addresses for a whole cluster, which stays usable whichever brokers are down.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::{TcpListener, TcpStream};

use super::broker::Addresses;
use super::network::Network;

type Port = fn(&Addresses) -> SocketAddr;

pub(super) async fn start(brokers: &[Addresses], network: &Network) -> io::Result<Addresses> {
    match (brokers, network.admin()) {
        ([only], None) => Ok(*only),
        ([only], Some(admin)) => Ok(Addresses {
            admin: listen(admin, brokers, |it| it.admin).await?,
            ..*only
        }),
        _ => Ok(Addresses {
            kafka: listen(network.kafka(), brokers, |it| it.kafka).await?,
            native: listen((Ipv4Addr::LOCALHOST, 0).into(), brokers, |it| it.native).await?,
            admin: listen(network.any_admin(), brokers, |it| it.admin).await?,
        }),
    }
}

async fn listen(address: SocketAddr, brokers: &[Addresses], port: Port) -> io::Result<SocketAddr> {
    let (listener, brokers) = (TcpListener::bind(address).await?, brokers.to_vec());
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((client, _)) => _ = tokio::spawn(relay(client, brokers.clone(), port)),
                Err(_) => tokio::time::sleep(std::time::Duration::from_millis(100)).await,
            }
        }
    });
    Ok(address)
}

/// Prefers a broker that is up, which shows in its Kafka port.
async fn relay(mut client: TcpStream, brokers: Vec<Addresses>, port: Port) -> io::Result<()> {
    let kafka: Vec<_> = brokers.iter().map(|it| it.kafka).collect();
    let up = TcpStream::connect(&kafka[..])
        .await
        .and_then(|probe| probe.peer_addr())
        .ok();
    let preferred = brokers.iter().filter(|it| Some(it.kafka) == up);
    let candidates: Vec<_> = preferred.chain(&brokers).map(port).collect();
    let mut broker = TcpStream::connect(&candidates[..]).await?;
    client.set_nodelay(true).and(broker.set_nodelay(true))?;
    tokio::io::copy_bidirectional(&mut client, &mut broker)
        .await
        .map(drop)
}
