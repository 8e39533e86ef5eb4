//! The addresses of this host.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::{Context, ensure};
use convoy_cli::failure::Misuse;
use convoy_client::CoordinatorAddress;

use super::{Host, is_empty, text};
use crate::arguments::{DEFAULT_PORT, HostOptions};

/// Reserved for documentation (RFC 5737), so that only the default route leads there.
const NOWHERE: (&str, u16) = ("192.0.2.1", 9);

/// The address of the route to a coordinator, or else of the default route, or else the only one.
pub(super) fn own_address(
    options: &HostOptions,
    coordinator: Option<&CoordinatorAddress>,
) -> anyhow::Result<IpAddr> {
    let listening = options
        .listen
        .map(|listen| listen.ip())
        .filter(|ip| !ip.is_unspecified());
    let routed = || {
        let address = coordinator?;
        route_to((address.host().trim_matches(['[', ']']), address.port()))
    };
    let known = options.advertise.or(listening).or_else(routed);
    known.map_or_else(default_address, Ok)
}

/// That of the default route, or else the only one.
pub(crate) fn default_address() -> anyhow::Result<IpAddr> {
    if let Some(address) = route_to(NOWHERE) {
        return Ok(address);
    }
    let interfaces = if_addrs::get_if_addrs().context("cannot list the network interfaces")?;
    let addresses = interfaces.iter().map(if_addrs::Interface::ip);
    let addresses: Vec<IpAddr> = addresses
        .filter(|ip| ip.is_ipv4() && !ip.is_loopback())
        .collect();
    match addresses[..] {
        [only] => Ok(only),
        _ => Err(Misuse(format!(
            "this host has no default route, and the addresses {addresses:?}: name the one that others reach with --advertise"
        ))
        .into()),
    }
}

/// Connecting a UDP socket sends nothing.
fn route_to(target: (&str, u16)) -> Option<IpAddr> {
    ["0.0.0.0:0", "[::]:0"].into_iter().find_map(|any| {
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect(target).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}

impl Host {
    /// Fills in where a new coordinator listens and keeps its log, and returns its address.
    pub(super) fn place_coordinator(
        &mut self,
        options: &HostOptions,
        other: Option<&CoordinatorAddress>,
    ) -> anyhow::Result<CoordinatorAddress> {
        ensure!(
            is_empty(&self.state),
            "{} holds the data of an earlier coordinator: remove it if that cluster is gone, or choose another --dir",
            self.state.display()
        );
        let own = own_address(options, other)?;
        let all = if own.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            own
        };
        let listen = options
            .listen
            .unwrap_or_else(|| SocketAddr::new(options.advertise.unwrap_or(all), DEFAULT_PORT));
        // Before the cluster learns of a coordinator that can't start.
        TcpListener::bind(listen).with_context(|| {
            format!("cannot listen on {listen}: name another address or port with --listen")
        })?;
        let address = CoordinatorAddress::from(SocketAddr::new(own, listen.port()));
        self.config.set("listen", listen.to_string());
        self.config.set("advertised_address", address.to_string());
        self.config.set("data_dir", text(&self.state)?);
        Ok(address)
    }
}
