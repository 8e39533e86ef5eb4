//! Looks up this host's network interfaces and addresses, on which workers listen.

use std::io;
use std::net::{IpAddr, TcpListener};

/// An interface has no address to listen on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InterfaceError {
    #[error("cannot list the network interfaces: {0}")]
    List(#[from] io::Error),
    #[error("network interface {name} does not exist or has no address; available: {}", known.join(", "))]
    Unknown { name: String, known: Vec<String> },
}

/// The address to advertise for `interface`: its first IPv4 address, or else its first IPv6 address
/// that is not link-local.
pub(crate) fn interface_address(interface: &str) -> Result<IpAddr, InterfaceError> {
    let interfaces: Vec<(String, IpAddr)> = if_addrs::get_if_addrs()?
        .into_iter()
        .map(|entry| (entry.name.clone(), entry.ip()))
        .collect();
    choose(interface, &interfaces).ok_or_else(|| InterfaceError::Unknown {
        name: interface.to_owned(),
        known: interfaces
            .iter()
            .map(|(name, address)| format!("{name} ({address})"))
            .collect(),
    })
}

/// The name of the interface with this address. `None` for the wildcard address, and for an address
/// of another host, such as a NAT gateway.
pub(crate) fn interface_name(address: IpAddr) -> Option<String> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let local = interfaces.into_iter().find(|entry| entry.ip() == address);
    local.map(|local| local.name)
}

/// This host does not have the address on which workers are to listen.
#[derive(Debug, thiserror::Error)]
#[error(
    "workers can't listen on {address}: {source}. This host has {known}. Run `convoy join` on \
     the host again with --advertise set to one of these addresses, or set `listen` or \
     `interface` in the agent's configuration"
)]
pub(crate) struct ListenError {
    address: IpAddr,
    source: io::Error,
    known: String,
}

/// Checks that `address` can be listened on, by briefly binding a free port.
pub(crate) fn check_listen(address: IpAddr) -> Result<(), ListenError> {
    match TcpListener::bind((address, 0)) {
        Ok(_closed) => Ok(()),
        // Running out of ports or file descriptors does not mean that the address is gone.
        Err(error) if error.kind() != io::ErrorKind::AddrNotAvailable => Ok(()),
        Err(source) => {
            let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
            let known = interfaces
                .iter()
                .map(|local| format!("{} ({})", local.name, local.ip()));
            Err(ListenError {
                address,
                source,
                known: known.collect::<Vec<_>>().join(", "),
            })
        }
    }
}

/// See [`interface_address`].
fn choose(interface: &str, interfaces: &[(String, IpAddr)]) -> Option<IpAddr> {
    let addresses = interfaces
        .iter()
        .filter(|(name, _)| name == interface)
        .map(|(_, address)| *address);
    let is_global = |address: &IpAddr| match address {
        IpAddr::V4(_) => true,
        IpAddr::V6(address) => !address.is_unicast_link_local(),
    };
    let global: Vec<IpAddr> = addresses.filter(is_global).collect();
    let first_v4 = global.iter().find(|address| address.is_ipv4());
    first_v4.or(global.first()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(interface: &str) -> Option<String> {
        let interfaces = [
            ("lo", "127.0.0.1"),
            ("eth0", "fe80::1"),
            ("eth0", "fd00::5"),
            ("eth0", "10.0.0.5"),
            ("eth0", "10.0.0.6"),
            ("ib0", "fe80::2"),
            ("ib0", "fd00::6"),
            ("down0", "fe80::3"),
        ]
        .map(|(name, address)| (name.to_owned(), address.parse().unwrap()));
        choose(interface, &interfaces).map(|address| address.to_string())
    }

    #[test]
    fn ipv4_is_preferred_and_link_local_is_skipped() {
        assert_eq!(chosen("eth0").as_deref(), Some("10.0.0.5"));
        assert_eq!(chosen("ib0").as_deref(), Some("fd00::6"));
        assert_eq!(chosen("down0"), None);
        assert_eq!(chosen("eth1"), None);
    }

    #[test]
    fn interface_is_found_by_its_address_but_not_by_the_wildcard() {
        let local = if_addrs::get_if_addrs().unwrap().remove(0);
        assert_eq!(interface_name(local.ip()), Some(local.name));
        assert_eq!(interface_name("0.0.0.0".parse().unwrap()), None);
    }

    #[test]
    fn error_for_a_foreign_address_lists_the_local_ones() {
        check_listen("127.0.0.1".parse().unwrap()).unwrap();
        check_listen("0.0.0.0".parse().unwrap()).unwrap();
        // Reserved for documentation (RFC 5737), so no host has it.
        let result = check_listen("192.0.2.7".parse().unwrap());
        let message = result.unwrap_err().to_string();
        assert!(
            message.starts_with("workers can't listen on 192.0.2.7: ")
                && message.contains("lo (127.0.0.1)"),
            "{message}"
        );
    }

    #[test]
    fn error_for_an_unknown_interface_lists_the_known_ones() {
        let error = interface_address("nowhere7").unwrap_err().to_string();
        assert!(
            error.starts_with(
                "network interface nowhere7 does not exist or has no address; available: "
            ),
            "{error}"
        );
    }
}
