//! Validates formatted strings (addresses, node ids) during the schema check, so that errors get a
//! source location.

use std::net::{IpAddr, SocketAddr};

use crate::address::CoordinatorAddress;
use crate::ids::NodeId;

/// A string's `format` in the JSON schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum StringFormat {
    /// An IPv4 or IPv6 address.
    Ip,
    /// An IP address and a port.
    SocketAddress,
    /// `http://host:port`.
    CoordinatorAddress,
    /// The name of a machine.
    NodeId,
}

impl StringFormat {
    /// Describes the format in error messages.
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Ip => "an IP address such as \"10.0.0.5\" or \"fd00::5\"",
            Self::SocketAddress => "an IP address with a port, such as \"10.0.0.5:7700\"",
            Self::CoordinatorAddress => "an address such as \"http://10.0.0.5:7700\"",
            Self::NodeId => "a name such as \"gpu-01\"",
        }
    }

    /// # Errors
    /// Why `text` does not match the format.
    pub(super) fn check(self, text: &str) -> Result<(), String> {
        fn outcome<T, E: ToString>(parsed: Result<T, E>) -> Result<(), String> {
            parsed.map(drop).map_err(|error| error.to_string())
        }
        match self {
            Self::Ip => outcome(text.parse::<IpAddr>()),
            Self::SocketAddress => outcome(text.parse::<SocketAddr>()),
            Self::CoordinatorAddress => text
                .parse::<CoordinatorAddress>()
                .map(drop)
                .map_err(|error| error.reason.to_owned()),
            Self::NodeId => outcome(NodeId::try_from(text.to_owned())),
        }
    }
}
