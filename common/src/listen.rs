//! Prevents accidental exposure: a process may listen outside loopback only with credentials
//! (certificates or a cluster key) or an explicit `--insecure`.

use std::net::IpAddr;

/// How a process protects its listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenPolicy {
    /// Peers authenticate with a certificate, a token or the cluster key.
    Credentials,
    /// No authentication, as requested with `--insecure`.
    Insecure,
    /// The default: only loopback addresses are allowed.
    Loopback,
}

/// A listener would be reachable from other machines without authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{address} can be reached from other machines, so anyone on the network could run jobs here. \
     Set up authentication with `convoy cluster init`, give every process the same --cluster-key \
     FILE, or listen on 127.0.0.1 or [::1]. To allow access without authentication, pass \
     --insecure"
)]
pub struct ExposedListenerError {
    pub address: IpAddr,
}

impl ListenPolicy {
    /// Credentials take precedence over `insecure`.
    #[must_use]
    pub fn new(has_credentials: bool, insecure: bool) -> Self {
        match (has_credentials, insecure) {
            (true, _) => Self::Credentials,
            (false, true) => Self::Insecure,
            (false, false) => Self::Loopback,
        }
    }

    /// Checks that listening on `address` is allowed.
    ///
    /// # Errors
    /// If the policy is `Loopback` and the address is not.
    pub fn check(self, address: IpAddr) -> Result<(), ExposedListenerError> {
        match self {
            Self::Credentials | Self::Insecure => Ok(()),
            Self::Loopback if address.to_canonical().is_loopback() => Ok(()),
            Self::Loopback => Err(ExposedListenerError { address }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(policy: ListenPolicy, address: &str) -> Result<(), ExposedListenerError> {
        policy.check(address.parse().unwrap())
    }

    #[test]
    fn loopback_needs_no_credentials() {
        for address in ["127.0.0.1", "127.3.2.1", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(check(ListenPolicy::Loopback, address), Ok(()), "{address}");
        }
    }

    #[test]
    fn other_addresses_need_credentials_or_insecure() {
        for address in ["0.0.0.0", "::", "10.0.0.1", "fd00::1", "::ffff:10.0.0.1"] {
            let message = check(ListenPolicy::Loopback, address)
                .unwrap_err()
                .to_string();
            assert!(message.starts_with(address), "{message}");
            assert!(
                message.contains("--cluster-key FILE") && message.contains("--insecure"),
                "{message}"
            );
            assert_eq!(check(ListenPolicy::Credentials, address), Ok(()));
            assert_eq!(check(ListenPolicy::Insecure, address), Ok(()));
        }
    }

    #[test]
    fn credentials_take_precedence_over_insecure() {
        assert_eq!(ListenPolicy::new(true, true), ListenPolicy::Credentials);
        assert_eq!(ListenPolicy::new(false, true), ListenPolicy::Insecure);
        assert_eq!(ListenPolicy::new(false, false), ListenPolicy::Loopback);
    }
}
