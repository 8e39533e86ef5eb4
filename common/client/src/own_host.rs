//! Coordinators that are named by the name of this very host.
//!
//! Debian gives that name the address 127.0.1.1 in /etc/hosts, where a coordinator does not answer that listens on the address which other
//! hosts use. So a name that leads to loopback alone is looked for at all addresses of this host.

use std::io;
use std::net::{IpAddr, SocketAddr};

use convoy_common::address::CoordinatorAddress;
use tokio::net::{TcpStream, lookup_host};

/// Whose names always mean loopback (RFC 6761, section 6.3).
const LOOPBACK: &str = "localhost";

/// Where else than at its name a coordinator may be; empty for one that is not on this host, or is named by an address.
pub(crate) async fn other_addresses(coordinator: &CoordinatorAddress) -> Vec<SocketAddr> {
    let (host, port) = (coordinator.host(), coordinator.port());
    let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    if is_address || host == LOOPBACK {
        return Vec::new();
    }
    let Ok(named) = lookup_host((host, port)).await else {
        return Vec::new();
    };
    let named: Vec<IpAddr> = named.map(|address| address.ip()).collect();
    let own = if_addrs::get_if_addrs().unwrap_or_default();
    let own = own.into_iter().map(|interface| interface.ip());
    let others = beyond_loopback(&named, own);
    others.map(|ip| SocketAddr::new(ip, port)).collect()
}

/// The addresses of this host that a name may mean which leads to `named`.
fn beyond_loopback(
    named: &[IpAddr],
    own: impl Iterator<Item = IpAddr>,
) -> impl Iterator<Item = IpAddr> {
    let is_own_name = !named.is_empty() && named.iter().all(IpAddr::is_loopback);
    own.filter(move |ip| is_own_name && !ip.is_loopback())
}

/// A connection to the first of them that answers.
pub(crate) async fn connect(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(addresses.as_slice()).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn others(named: &[&str]) -> Vec<String> {
        let parse = |ip: &&str| ip.parse::<IpAddr>().unwrap();
        let named: Vec<IpAddr> = named.iter().map(parse).collect();
        let own = ["127.0.0.1", "10.0.0.5", "::1", "fd00::5"];
        let others = beyond_loopback(&named, own.iter().map(parse));
        others.map(|ip| ip.to_string()).collect()
    }

    #[test]
    fn name_that_leads_to_loopback_alone_is_looked_for_at_all_addresses_of_this_host() {
        assert_eq!(others(&["127.0.1.1"]), ["10.0.0.5", "fd00::5"]);
        assert_eq!(others(&["127.0.1.1", "::1"]), ["10.0.0.5", "fd00::5"]);
        assert!(others(&["10.0.0.7"]).is_empty(), "another host");
        assert!(
            others(&["127.0.1.1", "10.0.0.5"]).is_empty(),
            "it was tried"
        );
        assert!(others(&[]).is_empty());
    }

    #[tokio::test]
    async fn addresses_are_taken_as_they_are() {
        for named in [
            "http://127.0.1.1:7700",
            "http://[::1]:7700",
            "http://localhost:7700",
        ] {
            let coordinator = named.parse().unwrap();
            assert!(other_addresses(&coordinator).await.is_empty(), "{named}");
        }
    }
}
