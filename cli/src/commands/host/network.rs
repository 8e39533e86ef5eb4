//! Chooses this host's listen and advertised addresses for `convoy cluster init` and `convoy join`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

use anyhow::{Context, ensure};
use convoy_access::tls::fingerprint_in;
use convoy_cli::failure::{UsageError, emit, error_text};
use convoy_cli::host::{default_address, source_address_for};
use convoy_cli::profile;
use convoy_client::CoordinatorAddress;
use convoy_common::config::CoordinatorConfig;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_output::eprint_line;

use super::{ExistingSetup, Host, ServiceStart, is_empty, path_str};
use crate::arguments::{DEFAULT_PORT, HostOptions};

pub(super) fn check_advertised(options: &HostOptions) -> Result<(), UsageError> {
    match options.advertise.filter(IpAddr::is_unspecified) {
        Some(address) => Err(UsageError::new(format!(
            "--advertise {address}: use an address that other hosts can reach"
        ))),
        None => Ok(()),
    }
}

/// Returns this host's address: from the flags, else from the route to `coordinator`, else
/// [`default_address`].
pub(super) fn own_address(
    options: &HostOptions,
    coordinator: Option<&CoordinatorAddress>,
) -> anyhow::Result<IpAddr> {
    let listen_ip = options
        .listen
        .map(|listen| listen.ip())
        .filter(|ip| !ip.is_unspecified());
    let route_ip = || {
        let address = coordinator?;
        source_address_for((address.host().trim_matches(['[', ']']), address.port()))
    };
    let chosen_ip = options.advertise.or(listen_ip).or_else(route_ip);
    chosen_ip.map_or_else(default_address, Ok)
}

impl Host {
    /// Sets a new coordinator's addresses and data folder. Returns its advertised address.
    pub(super) fn configure_new_coordinator(
        &mut self,
        options: &HostOptions,
        peer: Option<&CoordinatorAddress>,
    ) -> anyhow::Result<CoordinatorAddress> {
        ensure!(
            is_empty(&self.state_dir),
            Diagnostic::error(
                Code::FILE_EXISTS,
                format!(
                    "{} holds the data of an earlier coordinator",
                    self.state_dir.display()
                )
            )
            .hint("remove it if that cluster is gone, or choose another --dir")
        );
        let own_ip = own_address(options, peer)?;
        // By default, listen on all IPv4 interfaces, or on the host's own IPv6 address.
        let default_listen_ip = if own_ip.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            own_ip
        };
        let listen = options.listen.unwrap_or_else(|| {
            SocketAddr::new(options.advertise.unwrap_or(default_listen_ip), DEFAULT_PORT)
        });
        check_listen(listen)?;
        let address = CoordinatorAddress::from(SocketAddr::new(own_ip, listen.port()));
        self.config.set("listen", listen.to_string());
        self.config.set("advertised_address", address.to_string());
        self.config.set("data_dir", path_str(&self.state_dir)?);
        Ok(address)
    }

    /// Applies `--advertise` and `--listen` to a coordinator that was set up before.
    pub(super) fn move_coordinator(&mut self, options: &HostOptions) -> anyhow::Result<()> {
        let config: CoordinatorConfig = self.validated_config()?;
        let old = config.advertised(config.listen);
        let (listen, new) = updated_addresses(options, config.listen, &old)?;
        if (listen, &new) == (config.listen, &old) {
            return Ok(());
        }
        let (id, file) = (config.id, self.config.file().display());
        ensure!(
            self.existing == ExistingSetup::Credentials,
            UsageError::new(format!(
                "coordinator {id} can't change its address from {old} while migrating to \
                 certificates"
            ))
            .hint(format!("omit --advertise and --listen, or edit {file}"))
        );
        // Under systemd the coordinator is still running and holds its port, so test only the IP
        // address, by binding to port 0.
        let is_own_port =
            listen.port() == config.listen.port() && self.start_mode != ServiceStart::Foreground;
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
                "coordinator {id} is moving from {old} to {new}; run `convoy join {new}` on every \
                 other coordinator (or on every node, if this is the only coordinator)"
            ));
            let ca_fingerprint = fingerprint_in(&self.credentials);
            if let Some(Err(error)) =
                ca_fingerprint.map(|fingerprint| profile::move_coordinator(fingerprint, &old, &new))
            {
                emit(
                    &Diagnostic::warning(
                        Code::OTHER,
                        format!("cannot update your saved login: {}", error_text(&error)),
                    )
                    .hint(format!("run `convoy login {new}`")),
                );
            }
        }
        Ok(())
    }

    /// Updates the `[[peers]]` entry of coordinator `id`, if any, and saves the configuration. Such
    /// an entry overrides the address stored in the cluster.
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
        if let Some(peer_address) = peers.get_mut(&id) {
            *peer_address = address.clone();
            self.config.set_peers(&peers)?;
        }
        // Check the configuration before it is saved.
        self.validated_config::<CoordinatorConfig>()?;
        self.config.save()
    }
}

/// Applies the flags to a coordinator's listen and advertised addresses and returns both. Flags
/// that repeat the current values change nothing.
fn updated_addresses(
    options: &HostOptions,
    old_listen: SocketAddr,
    old: &CoordinatorAddress,
) -> anyhow::Result<(SocketAddr, CoordinatorAddress)> {
    let is_new = |ip: &IpAddr| old.host().trim_matches(['[', ']']) != ip.to_string();
    let is_covered_by_wildcard =
        |ip: &IpAddr| old_listen.ip().is_unspecified() && ip.is_ipv4() == old_listen.is_ipv4();
    // Without `--listen`, listen on a new `--advertise` address, unless the old wildcard covers it.
    let new_ip = options
        .advertise
        .filter(|ip| is_new(ip) && !is_covered_by_wildcard(ip));
    let implied = SocketAddr::new(new_ip.unwrap_or(old_listen.ip()), old_listen.port());
    let listen = options.listen.unwrap_or(implied);
    // The advertised port may differ from the listen port, as behind NAT, so it is kept unless the
    // listen port changes.
    let port = match listen.port() == old_listen.port() {
        true => old.port(),
        false => listen.port(),
    };
    // Advertise `--advertise`, else a new specific listen address, else the old host.
    let listen_ip = Some(listen.ip()).filter(|ip| *ip != old_listen.ip() && !ip.is_unspecified());
    let address = match options.advertise.or(listen_ip) {
        Some(ip) => SocketAddr::new(ip, port).into(),
        None if port == old.port() => old.clone(),
        None => format!("http://{}:{port}", old.host()).parse()?,
    };
    Ok((listen, address))
}

/// Checks that `listen` can be bound, so that a coordinator that can't start is not added to the
/// cluster.
fn check_listen(listen: SocketAddr) -> anyhow::Result<()> {
    TcpListener::bind(listen).map(drop).with_context(|| {
        format!("cannot listen on {listen}: stop the process that uses it, or choose another address or port with --listen")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_change_only_the_affected_addresses() {
        // Old listen, old advertised, --advertise, --listen, new listen, new advertised.
        for case in [
            "10.0.0.1:9 10.0.0.1:9 10.0.0.2 - 10.0.0.2:9 10.0.0.2:9",
            "0.0.0.0:9 10.0.0.1:9 10.0.0.2 - 0.0.0.0:9 10.0.0.2:9",
            "0.0.0.0:9 10.0.0.1:9 ::1 - [::1]:9 [::1]:9",
            "10.0.0.1:9 10.0.0.1:9 - 10.0.0.2:8 10.0.0.2:8 10.0.0.2:8",
            "0.0.0.0:9 head:9 - 0.0.0.0:8 0.0.0.0:8 head:8",
            "10.0.0.1:9 head:7 - 10.0.0.1:9 10.0.0.1:9 head:7",
            "10.0.0.1:9 10.9.9.9:7 10.9.9.9 - 10.0.0.1:9 10.9.9.9:7",
        ] {
            let fields = Vec::from_iter(case.split(' '));
            let address = |index: usize| format!("http://{}", fields[index]).parse().unwrap();
            let options = HostOptions {
                advertise: fields[2].parse().ok(),
                listen: fields[3].parse().ok(),
                dir: None,
                systemd: false,
                config: None,
            };
            let actual =
                updated_addresses(&options, fields[0].parse().unwrap(), &address(1)).unwrap();
            assert_eq!(actual, (fields[4].parse().unwrap(), address(5)), "{case}");
        }
    }
}
