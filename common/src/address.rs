//! Parses and formats the URL of a coordinator.

use std::borrow::Cow;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// Maximum length of a host name in text form (RFC 1035, section 2.3.4).
const MAX_HOST_BYTES: usize = 253;

/// Ample for the path prefix of a reverse proxy.
const MAX_PATH_BYTES: usize = 256;

const HTTPS_PORT: u16 = 443;

/// Address of a coordinator: `http://host:port`, or `https://host[:port][/path]` for a reverse
/// proxy.
///
/// Whether TLS is used depends on the client's credentials, not only on the scheme. With `https`,
/// the client also trusts the system's certificate authorities.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CoordinatorAddress {
    /// A name, an IPv4 address, or an IPv6 address in brackets.
    host: String,
    port: u16,
    is_https: bool,
    /// Empty, or with a leading and no trailing slash.
    path: String,
}

/// A string that is not a valid coordinator address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a valid coordinator address ({reason}); it must look like http://127.0.0.1:7700"
)]
pub struct InvalidAddress {
    pub text: String,
    pub reason: &'static str,
}

impl CoordinatorAddress {
    /// The host: a name, an IPv4 address, or an IPv6 address in brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether the scheme is `https`, so the peer may be a reverse proxy with a site certificate.
    #[must_use]
    pub fn is_https(&self) -> bool {
        self.is_https
    }

    /// Whether the host is `localhost` or a loopback address.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        let address = self.host.trim_matches(['[', ']']).parse::<IpAddr>();
        self.host == "localhost" || address.is_ok_and(|address| address.is_loopback())
    }

    /// `http://HOST:PORT`, for a connector that adds TLS and the path by itself.
    #[must_use]
    pub fn socket_url(&self) -> String {
        format!("http://{}:{}", self.host, self.port)
    }

    /// The path prefix of every request.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// This address with the scheme `https`, for browsers.
    #[must_use]
    pub fn with_https(self) -> Self {
        let is_https = true;
        Self { is_https, ..self }
    }
}

impl FromStr for CoordinatorAddress {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        parse(text).map_err(|reason| InvalidAddress {
            text: text.to_owned(),
            reason,
        })
    }
}

fn parse(text: &str) -> Result<CoordinatorAddress, &'static str> {
    let (rest, is_https) = match text.split_once("://") {
        Some(("http", rest)) => (rest, false),
        Some(("https", rest)) => (rest, true),
        Some(_) | None => return Err("it does not start with http:// or https://"),
    };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    let (rest, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    check_path(path, is_https)?;
    // An IPv6 address contains colons, so its port can only follow the closing bracket.
    let (host, port) = match rest.rfind(']') {
        Some(end) if end + 1 == rest.len() => (rest, None),
        Some(end) => (
            &rest[..=end],
            // Text without a colon after the bracket becomes an empty port, which `parse_port`
            // rejects.
            Some(rest[end + 1..].strip_prefix(':').unwrap_or("")),
        ),
        None => rest
            .rsplit_once(':')
            .map_or((rest, None), |(host, port)| (host, Some(port))),
    };
    check_host(host)?;
    let port = match port {
        Some(port) => parse_port(port)?,
        None if is_https => HTTPS_PORT,
        None => return Err("it has no port"),
    };
    Ok(CoordinatorAddress {
        host: host.to_owned(),
        port,
        is_https,
        path: path.to_owned(),
    })
}

fn parse_port(port: &str) -> Result<u16, &'static str> {
    // `parse` alone would also accept a leading `+`.
    let is_number = port.bytes().all(|digit| digit.is_ascii_digit());
    match port.parse::<u16>() {
        Ok(port) if is_number && port > 0 => Ok(port),
        Ok(_) | Err(_) => Err("the port must be from 1 to 65535"),
    }
}

fn check_path(path: &str, is_https: bool) -> Result<(), &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte);
    if !is_https && !path.is_empty() {
        return Err("unexpected text after the port");
    }
    if path.len() > MAX_PATH_BYTES || path.ends_with('/') || !path.bytes().all(is_allowed) {
        return Err("its path must be at most 256 letters, digits, '/', '-', '.', '_' or '~'");
    }
    Ok(())
}

fn check_host(host: &str) -> Result<(), &'static str> {
    if host.is_empty() {
        return Err("it has no host");
    }
    if host.len() > MAX_HOST_BYTES {
        return Err("its host is longer than 253 characters");
    }
    if let Some(inner) = host.strip_prefix('[') {
        let address = inner.strip_suffix(']').map(Ipv6Addr::from_str);
        return match address {
            Some(Ok(_)) => Ok(()),
            Some(Err(_)) | None => Err("there is no IPv6 address between the brackets"),
        };
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    if host.bytes().all(is_allowed) {
        Ok(())
    } else {
        Err("its host is not a name or an IP address; put an IPv6 address in brackets")
    }
}

impl fmt::Display for CoordinatorAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            host,
            port,
            is_https,
            path,
        } = self;
        match (is_https, *port) {
            (false, _) => write!(f, "http://{host}:{port}"),
            (true, HTTPS_PORT) => write!(f, "https://{host}{path}"),
            (true, _) => write!(f, "https://{host}:{port}{path}"),
        }
    }
}

impl TryFrom<String> for CoordinatorAddress {
    type Error = InvalidAddress;

    fn try_from(text: String) -> Result<Self, InvalidAddress> {
        text.parse()
    }
}

impl From<SocketAddr> for CoordinatorAddress {
    fn from(address: SocketAddr) -> Self {
        let host = match address.ip() {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        Self {
            host,
            port: address.port(),
            is_https: false,
            path: String::new(),
        }
    }
}

impl From<CoordinatorAddress> for String {
    fn from(address: CoordinatorAddress) -> Self {
        address.to_string()
    }
}

impl JsonSchema for CoordinatorAddress {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "CoordinatorAddress".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "format": "coordinator-address" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: Result<&str, &str>) {
        let actual = text.parse::<CoordinatorAddress>();
        match (actual, expected) {
            (Ok(address), Ok(formatted)) => assert_eq!(address.to_string(), formatted),
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
            (actual, expected) => panic!("{text}: {actual:?} instead of {expected:?}"),
        }
    }

    #[test]
    fn valid_addresses_parse_and_display_in_canonical_form() {
        check("http://127.0.0.1:7700", Ok("http://127.0.0.1:7700"));
        check("http://[::1]:7700/", Ok("http://[::1]:7700"));
        check("http://train-3.example:1", Ok("http://train-3.example:1"));
        check("https://[::1]:443/a/b/", Ok("https://[::1]/a/b"));
        check("https://host:7700", Ok("https://host:7700"));
    }

    #[test]
    fn invalid_addresses_report_the_reason() {
        check("127.0.0.1:7700", Err("does not start with http://"));
        check("https://host/a?x", Err("its path must be"));
        check("http://host", Err("has no port"));
        check("http://host:", Err("port must be from 1"));
        check("http://host:0", Err("port must be from 1"));
        check("http://host:+1", Err("port must be from 1"));
        check("http://host:65536", Err("port must be from 1"));
        check("http://:7700", Err("has no host"));
        check("http://host:7700/jobs", Err("after the port"));
        check("http://host:7700?x", Err("after the port"));
        check("http://fd00::1:7700", Err("IPv6 address in brackets"));
        check("http://[fd00::x]:7700", Err("no IPv6 address"));
        check("http://[::1]7700", Err("port must be from 1"));
        check("http://a b:7700", Err("not a name or an IP address"));
        check("http://user@host:7700", Err("not a name or an IP address"));
        check("", Err("\"\""));
    }

    #[test]
    fn socket_addresses_convert_to_http_urls() {
        for text in ["127.0.0.1:7700", "[fd00::1]:1"] {
            let address = CoordinatorAddress::from(text.parse::<SocketAddr>().unwrap());
            assert_eq!(Ok(address.clone()), address.to_string().parse());
            assert_eq!(address.to_string(), format!("http://{text}"));
        }
    }

    #[test]
    fn address_serializes_as_a_string() {
        let address: CoordinatorAddress = "http://[::1]:7700".parse().unwrap();
        let json = serde_json::to_string(&address).unwrap();
        assert_eq!(json, "\"http://[::1]:7700\"");
        assert_eq!(
            serde_json::from_str::<CoordinatorAddress>(&json).unwrap(),
            address
        );
    }
}
