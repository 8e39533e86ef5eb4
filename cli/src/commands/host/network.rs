//! The addresses of this host.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::{Context, ensure};
use convoy_access::tls::fingerprint_in;
use convoy_cli::failure::UsageError;
use convoy_cli::profile;
use convoy_client::CoordinatorAddress;
use convoy_common::config::CoordinatorConfig;
use convoy_output::eprint_line;

use super::{Found, Host, Start, is_empty, text};
use crate::arguments::{DEFAULT_PORT, HostOptions};

/// Reserved for documentation (RFC 5737), so that only the default route leads there.
const NOWHERE: (&str, u16) = ("192.0.2.1", 9);

pub(super) fn check_advertised(options: &HostOptions) -> Result<(), UsageError> {
    match options.advertise.filter(IpAddr::is_unspecified) {
        Some(address) => Err(UsageError(format!(
            "--advertise {address}: name an address that other hosts reach"
        ))),
        None => Ok(()),
    }
}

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
        _ => Err(UsageError(format!(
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
        check_listen(listen)?;
        let address = CoordinatorAddress::from(SocketAddr::new(own, listen.port()));
        self.config.set("listen", listen.to_string());
        self.config.set("advertised_address", address.to_string());
        self.config.set("data_dir", text(&self.state)?);
        Ok(address)
    }

    /// Applies `--advertise` and `--listen` to a coordinator that was set up before.
    pub(super) fn move_coordinator(&mut self, options: &HostOptions) -> anyhow::Result<()> {
        let config: CoordinatorConfig = self.checked()?;
        let old = config.advertised(config.listen);
        let (listen, new) = moved(options, config.listen, &old)?;
        if (listen, &new) == (config.listen, &old) {
            return Ok(());
        }
        let (id, file) = (config.id, self.config.file().display());
        ensure!(
            self.found == Found::Credentials,
            UsageError(format!(
                "coordinator {id} stays at {old} while it gets a certificate: leave --advertise and --listen out, or edit {file}"
            ))
        );
        // Under systemd it still runs, and holds its port.
        let is_own_port = listen.port() == config.listen.port() && self.start != Start::Foreground;
        check_listen(if is_own_port {
            (listen.ip(), 0).into()
        } else {
            listen
        })?;
        self.config.set("listen", listen.to_string());
        self.config.set("advertised_address", new.to_string());
        self.save_address(&config, id, &new)?;
        if new != old {
            eprint_line(format_args!(
                "coordinator {id} moves from {old} to {new}: run `convoy join {new}` on each other coordinator, or if there is none, on each node"
            ));
            let authority = fingerprint_in(&self.credentials);
            if let Some(Err(error)) =
                authority.map(|own| profile::move_coordinator(own, &old, &new))
            {
                eprint_line(format_args!("warning: run `convoy login {new}`: {error:#}"));
            }
        }
        Ok(())
    }

    /// Saves the configuration with this address for coordinator `id`, if `[[peers]]` has one: that
    /// takes precedence over what the cluster knows.
    pub(super) fn save_address(
        &mut self,
        config: &CoordinatorConfig,
        id: u64,
        address: &CoordinatorAddress,
    ) -> anyhow::Result<()> {
        let peers = config
            .peers
            .iter()
            .map(|peer| (peer.id, peer.address.clone()));
        let mut peers = BTreeMap::from_iter(peers);
        if peers.insert(id, address.clone()).is_some() {
            self.config.set_peers(&peers)?;
        }
        self.checked::<CoordinatorConfig>()?;
        self.config.save()
    }
}

/// Where a coordinator listens and is reached with these flags. What they repeat changes nothing.
fn moved(
    options: &HostOptions,
    listened: SocketAddr,
    old: &CoordinatorAddress,
) -> anyhow::Result<(SocketAddr, CoordinatorAddress)> {
    let is_new = |ip: &IpAddr| old.host().trim_matches(['[', ']']) != ip.to_string();
    let is_covered =
        |ip: &IpAddr| listened.ip().is_unspecified() && ip.is_ipv4() == listened.is_ipv4();
    let uncovered = options.advertise.filter(|ip| is_new(ip) && !is_covered(ip));
    let implied = SocketAddr::new(uncovered.unwrap_or(listened.ip()), listened.port());
    let listen = options.listen.unwrap_or(implied);
    let port = match listen.port() == listened.port() {
        true => old.port(),
        false => listen.port(),
    };
    let listening = Some(listen.ip()).filter(|ip| *ip != listened.ip() && !ip.is_unspecified());
    let address = match options.advertise.or(listening) {
        Some(ip) => SocketAddr::new(ip, port).into(),
        None if port == old.port() => old.clone(),
        None => format!("http://{}:{port}", old.host()).parse()?,
    };
    Ok((listen, address))
}

/// Before the cluster learns of a coordinator that can't start.
fn check_listen(listen: SocketAddr) -> anyhow::Result<()> {
    TcpListener::bind(listen).map(drop).with_context(|| {
        format!("cannot listen on {listen}: stop what runs there, or name another address or port with --listen")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_change_what_they_name_and_keep_the_rest() {
        // Listening and advertised before, --advertise, --listen, and the first two afterwards.
        for case in [
            "10.0.0.1:9 10.0.0.1:9 10.0.0.2 - 10.0.0.2:9 10.0.0.2:9",
            "0.0.0.0:9 10.0.0.1:9 10.0.0.2 - 0.0.0.0:9 10.0.0.2:9",
            "0.0.0.0:9 10.0.0.1:9 ::1 - [::1]:9 [::1]:9",
            "10.0.0.1:9 10.0.0.1:9 - 10.0.0.2:8 10.0.0.2:8 10.0.0.2:8",
            "0.0.0.0:9 head:9 - 0.0.0.0:8 0.0.0.0:8 head:8",
            "10.0.0.1:9 head:7 - 10.0.0.1:9 10.0.0.1:9 head:7",
            "10.0.0.1:9 10.9.9.9:7 10.9.9.9 - 10.0.0.1:9 10.9.9.9:7",
        ] {
            let words = Vec::from_iter(case.split(' '));
            let address = |index: usize| format!("http://{}", words[index]).parse().unwrap();
            let options = HostOptions {
                advertise: words[2].parse().ok(),
                listen: words[3].parse().ok(),
                dir: None,
                systemd: false,
                config: None,
            };
            let found = moved(&options, words[0].parse().unwrap(), &address(1)).unwrap();
            assert_eq!(found, (words[4].parse().unwrap(), address(5)), "{case}");
        }
    }
}
