//! The name and the addresses of this host.

use std::net::{IpAddr, UdpSocket};

use anyhow::Context;
use convoy_common::diagnostic::{Code, Diagnostic};

use crate::failure::UsageError;

/// An address that is reserved for documentation (RFC 5737), so only the default route leads to it.
const ROUTE_PROBE_TARGET: (&str, u16) = ("192.0.2.1", 9);

/// Returns the host name without its domain.
pub fn host_name() -> String {
    let system = rustix::system::uname();
    let name = system.nodename().to_string_lossy();
    name.split('.').next().unwrap_or_default().to_owned()
}

/// Returns the source address of the default route, or else the only non-loopback IPv4 address.
pub fn default_address() -> anyhow::Result<IpAddr> {
    if let Some(address) = source_address_for(ROUTE_PROBE_TARGET) {
        return Ok(address);
    }
    let interfaces = if_addrs::get_if_addrs().context("cannot list the network interfaces")?;
    let addresses = interfaces.iter().map(if_addrs::Interface::ip);
    let addresses: Vec<IpAddr> = addresses
        .filter(|ip| ip.is_ipv4() && !ip.is_loopback())
        .collect();
    match addresses[..] {
        [only] => Ok(only),
        _ => {
            let headline = "cannot choose an address for this host, which has no default route";
            let diagnostic = Diagnostic::error(Code::NETWORK_SETUP, headline).hint(format!(
                "set --advertise to an address that other hosts can reach. Addresses found: \
                 {addresses:?}"
            ));
            Err(UsageError(diagnostic).into())
        }
    }
}

/// Looks up the route by connecting a UDP socket, which sends no packet.
pub fn source_address_for(target: (&str, u16)) -> Option<IpAddr> {
    ["0.0.0.0:0", "[::]:0"].into_iter().find_map(|wildcard| {
        let socket = UdpSocket::bind(wildcard).ok()?;
        socket.connect(target).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}
