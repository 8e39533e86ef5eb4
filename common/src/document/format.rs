//! Validates formatted strings (addresses, node ids) during the schema check, so that errors get a
//! source location.

use std::net::{IpAddr, SocketAddr};

use crate::address::CoordinatorAddress;
use crate::ids::NodeId;

/// A string's `format` in the JSON schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    pub(super) fn from_name(name: &str) -> Option<Self> {
        match name {
            "ip" => Some(Self::Ip),
            "socket-address" => Some(Self::SocketAddress),
            "coordinator-address" => Some(Self::CoordinatorAddress),
            "node-id" => Some(Self::NodeId),
            _ => None,
        }
    }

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
        let message = |error: &dyn std::fmt::Display| error.to_string();
        match self {
            Self::Ip => text.parse::<IpAddr>().map(drop).map_err(|e| message(&e)),
            Self::SocketAddress => text
                .parse::<SocketAddr>()
                .map(drop)
                .map_err(|e| message(&e)),
            Self::CoordinatorAddress => text
                .parse::<CoordinatorAddress>()
                .map(drop)
                .map_err(|error| error.reason.to_owned()),
            Self::NodeId => NodeId::try_from(text.to_owned())
                .map(drop)
                .map_err(|e| message(&e)),
        }
    }
}
