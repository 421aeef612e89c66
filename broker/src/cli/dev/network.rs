//! Where the brokers of `ringfence dev` listen, and what they tell clients.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use clap::Args;

use crate::cli::output::CliError;

#[derive(Debug, Args)]
pub(super) struct Network {
    /// Port for Kafka clients; the brokers of a cluster take the following ones [default: free ports]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Port of the console and the API for faults [default: a free one]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    admin_port: Option<u16>,
    /// Address of those ports. Anyone who reaches it can read records and inject faults
    #[arg(long, value_name = "IP", default_value_t = Ipv4Addr::LOCALHOST.into())]
    bind: IpAddr,
    /// Host name or address under which Kafka clients reach the brokers, such as a Compose service's name
    #[arg(long, value_name = "HOST", requires = "port", value_parser = host)]
    advertise: Option<String>,
}

fn host(text: &str) -> Result<String, &'static str> {
    let is_name = !text.is_empty()
        && text
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it));
    match text.parse() {
        Ok(IpAddr::V6(address)) => Ok(format!("[{address}]")),
        _ if is_name => Ok(text.to_owned()),
        _ => Err("expected a host name or an IP address without a port; --port gives that"),
    }
}

impl Network {
    /// The address that clients bootstrap from.
    pub(super) fn kafka(&self) -> SocketAddr {
        (self.bind, self.port.unwrap_or(0)).into()
    }

    /// `None` if a broker's own admin listener would do.
    pub(super) fn admin(&self) -> Option<SocketAddr> {
        (self.admin_port.is_some() || self.bind != Ipv4Addr::LOCALHOST).then(|| self.any_admin())
    }

    pub(super) fn any_admin(&self) -> SocketAddr {
        (self.bind, self.admin_port.unwrap_or(0)).into()
    }

    /// The flags of `serve` for the Kafka listener of broker `id` among `count`.
    pub(super) fn flags(&self, id: u32, count: u32) -> Result<Vec<String>, CliError> {
        let port = match self.port {
            Some(first) if count > 1 => u16::try_from(u32::from(first) + id).map_err(|_| {
                CliError::Usage(format!(
                    "the brokers need the {count} ports after --port; choose a lower one"
                ))
            })?,
            port => port.unwrap_or(0),
        };
        let listener = format!("--kafka={}", SocketAddr::from((self.bind, port)));
        let advertised = self
            .advertise
            .iter()
            .map(|host| format!("--advertised-kafka={host}:{port}"));
        Ok([listener].into_iter().chain(advertised).collect())
    }

    /// A listener's address as clients use it.
    pub(super) fn shown(&self, address: SocketAddr) -> String {
        match &self.advertise {
            Some(host) => format!("{host}:{}", address.port()),
            None => address.to_string(),
        }
    }
}
