//! Fallback addresses for a coordinator that is addressed by this machine's own host name.
//!
//! Debian maps that name to 127.0.1.1 in /etc/hosts, which does not reach a coordinator that
//! listens on the external address. So if a name resolves only to loopback, all other addresses of
//! this host are tried too.

use std::io;
use std::net::{IpAddr, SocketAddr};

use convoy_common::address::CoordinatorAddress;
use tokio::net::{TcpStream, lookup_host};

/// This name always means loopback (RFC 6761, section 6.3).
const LOCALHOST: &str = "localhost";

/// Empty if the coordinator is on another host or is addressed by IP.
pub(crate) async fn fallback_addresses(coordinator: &CoordinatorAddress) -> Vec<SocketAddr> {
    let (host, port) = (coordinator.host(), coordinator.port());
    let is_ip_literal = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    if is_ip_literal || host == LOCALHOST {
        return Vec::new();
    }
    let Ok(resolved) = lookup_host((host, port)).await else {
        return Vec::new();
    };
    let resolved: Vec<IpAddr> = resolved.map(|address| address.ip()).collect();
    let local_ips = if_addrs::get_if_addrs().unwrap_or_default();
    let local_ips = local_ips.into_iter().map(|interface| interface.ip());
    let fallbacks = fallback_ips(&resolved, local_ips);
    fallbacks.map(|ip| SocketAddr::new(ip, port)).collect()
}

/// The non-loopback `local_ips` if all `resolved` addresses are loopback, otherwise nothing.
fn fallback_ips(
    resolved: &[IpAddr],
    local_ips: impl Iterator<Item = IpAddr>,
) -> impl Iterator<Item = IpAddr> {
    let is_own_name = !resolved.is_empty() && resolved.iter().all(IpAddr::is_loopback);
    local_ips.filter(move |ip| is_own_name && !ip.is_loopback())
}

/// Connects to the first address that accepts.
pub(crate) async fn connect(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(addresses.as_slice()).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fallbacks(resolved: &[&str]) -> Vec<String> {
        let parse = |ip: &&str| ip.parse::<IpAddr>().unwrap();
        let resolved: Vec<IpAddr> = resolved.iter().map(parse).collect();
        let local_ips = ["127.0.0.1", "10.0.0.5", "::1", "fd00::5"];
        let fallbacks = fallback_ips(&resolved, local_ips.iter().map(parse));
        fallbacks.map(|ip| ip.to_string()).collect()
    }

    #[test]
    fn name_resolving_only_to_loopback_falls_back_to_local_addresses() {
        assert_eq!(fallbacks(&["127.0.1.1"]), ["10.0.0.5", "fd00::5"]);
        assert_eq!(fallbacks(&["127.0.1.1", "::1"]), ["10.0.0.5", "fd00::5"]);
        assert!(fallbacks(&["10.0.0.7"]).is_empty(), "another host");
        assert!(
            fallbacks(&["127.0.1.1", "10.0.0.5"]).is_empty(),
            "it was tried"
        );
        assert!(fallbacks(&[]).is_empty());
    }

    #[tokio::test]
    async fn ip_literals_and_localhost_have_no_fallback() {
        for url in [
            "http://127.0.1.1:7700",
            "http://[::1]:7700",
            "http://localhost:7700",
        ] {
            let coordinator = url.parse().unwrap();
            assert!(fallback_addresses(&coordinator).await.is_empty(), "{url}");
        }
    }
}
