//! The address of a network interface.

use std::io;
use std::net::{IpAddr, TcpListener};

/// An interface has no address to listen on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InterfaceError {
    #[error("cannot list the network interfaces: {0}")]
    List(#[from] io::Error),
    #[error("no network interface {name} has an address; there are {}", known.join(", "))]
    Unknown { name: String, known: Vec<String> },
}

/// The address that others use for what listens on `interface`: its first IPv4 address, or else its first IPv6 address
/// that means the same on every machine.
pub(crate) fn address_of(interface: &str) -> Result<IpAddr, InterfaceError> {
    let all: Vec<(String, IpAddr)> = if_addrs::get_if_addrs()?
        .into_iter()
        .map(|found| (found.name.clone(), found.ip()))
        .collect();
    choose(interface, &all).ok_or_else(|| InterfaceError::Unknown {
        name: interface.to_owned(),
        known: all
            .iter()
            .map(|(name, address)| format!("{name} ({address})"))
            .collect(),
    })
}

/// The interface that has this address; none where it is everybody's, or that of a machine before this one.
pub(crate) fn name_of(address: IpAddr) -> Option<String> {
    let all = if_addrs::get_if_addrs().unwrap_or_default();
    let own = all.into_iter().find(|found| found.ip() == address);
    own.map(|own| own.name)
}

/// This host does not have the address on which workers are to listen.
#[derive(Debug, thiserror::Error)]
#[error(
    "workers can't listen on {address}: {source}; this host has {known}. Run `convoy join` there again with \
     --advertise and one of these, or set `listen` or `interface` in the agent's configuration"
)]
pub(crate) struct CannotListen {
    address: IpAddr,
    source: io::Error,
    known: String,
}

/// Whether something could listen on `address` now. Takes a free port for a moment.
pub(crate) fn check_listen(address: IpAddr) -> Result<(), CannotListen> {
    match TcpListener::bind((address, 0)) {
        Ok(_closed) => Ok(()),
        // Short of ports or of files is not short of the address.
        Err(error) if error.kind() != io::ErrorKind::AddrNotAvailable => Ok(()),
        Err(source) => {
            let all = if_addrs::get_if_addrs().unwrap_or_default();
            let known = all.iter().map(|own| format!("{} ({})", own.name, own.ip()));
            Err(CannotListen {
                address,
                source,
                known: known.collect::<Vec<_>>().join(", "),
            })
        }
    }
}

fn choose(interface: &str, all: &[(String, IpAddr)]) -> Option<IpAddr> {
    let mut own = all
        .iter()
        .filter(|(name, _)| name == interface)
        .map(|(_, address)| *address);
    let is_global = |address: &IpAddr| match address {
        IpAddr::V4(_) => true,
        IpAddr::V6(address) => !address.is_unicast_link_local(),
    };
    let global: Vec<IpAddr> = own.by_ref().filter(is_global).collect();
    let first_v4 = global.iter().find(|address| address.is_ipv4());
    first_v4.or(global.first()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(interface: &str) -> Option<String> {
        let all = [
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
        choose(interface, &all).map(|address| address.to_string())
    }

    #[test]
    fn ipv4_comes_first_and_link_local_addresses_never() {
        assert_eq!(chosen("eth0").as_deref(), Some("10.0.0.5"));
        assert_eq!(chosen("ib0").as_deref(), Some("fd00::6"));
        assert_eq!(chosen("down0"), None);
        assert_eq!(chosen("eth1"), None);
    }

    #[test]
    fn interface_is_found_by_its_address_and_none_has_that_of_all() {
        let own = if_addrs::get_if_addrs().unwrap().remove(0);
        assert_eq!(name_of(own.ip()), Some(own.name));
        assert_eq!(name_of("0.0.0.0".parse().unwrap()), None);
    }

    #[test]
    fn address_of_another_host_is_told_with_those_of_this_one() {
        check_listen("127.0.0.1".parse().unwrap()).unwrap();
        check_listen("0.0.0.0".parse().unwrap()).unwrap();
        // For documentation, so that no host has it (RFC 5737).
        let other = check_listen("192.0.2.7".parse().unwrap());
        let told = other.unwrap_err().to_string();
        assert!(
            told.starts_with("workers can't listen on 192.0.2.7: ")
                && told.contains("lo (127.0.0.1)"),
            "{told}"
        );
    }

    #[test]
    fn unknown_interface_is_told_with_those_there_are() {
        let error = address_of("nowhere7").unwrap_err().to_string();
        assert!(
            error.starts_with("no network interface nowhere7 has an address; there are "),
            "{error}"
        );
    }
}
