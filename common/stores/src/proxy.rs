//! Interprets the proxy environment variables (`http_proxy`, `no_proxy` and so on) the way curl
//! does.
//!
//! Existing libraries fall short. ureq has one proxy for both schemes and matches neither
//! subdomains nor IP ranges. hyper-util lacks the wildcards that ureq accepts, and its `*` does not
//! match IP addresses.

use std::net::IpAddr;

use ipnet::IpNet;
use ureq::{Proxy, ProxyProtocol};

use crate::Environment;

#[derive(Clone, Default)]
pub(crate) struct Proxies {
    pub(crate) http: Option<Proxy>,
    pub(crate) https: Option<Proxy>,
    no_proxy: String,
}

impl Proxies {
    pub(crate) fn new(environment: &Environment) -> Self {
        let get = |name: &str| environment.first_set(&[name, &name.to_uppercase()]);
        let proxy = |name| {
            // Unlike curl, fall back to `http_proxy` for https, because some setups rely on that.
            let address = get(name).or(get("all_proxy")).or(get("http_proxy"))?;
            let proxy = Proxy::new(address.trim()).ok()?;
            // ureq is built without SOCKS, and would panic.
            matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https).then_some(proxy)
        };
        Self {
            http: proxy("http_proxy"),
            https: proxy("https_proxy"),
            no_proxy: get("no_proxy").unwrap_or_default().to_lowercase(),
        }
    }

    /// Whether `host` is reached directly.
    pub(crate) fn bypasses(&self, host: &str) -> bool {
        let host = host.trim_matches(['[', ']', '.']).to_lowercase();
        let mut entries = self.no_proxy.split(',').flat_map(str::split_whitespace);
        is_local(&host) || entries.any(|entry| entry_matches(entry, &host))
    }
}

/// Whether a `no_proxy` entry covers `host`. An entry is one of:
/// - an IP address or range: `10.0.0.0/8`
/// - a domain, which includes its subdomains: `example.com`
/// - a suffix or a prefix: `*.example.com`, `192.168.*` or `192.168.`
fn entry_matches(entry: &str, host: &str) -> bool {
    let name = entry.trim_matches(['[', ']', '.']);
    let is_listed = match (host.parse::<IpAddr>(), name.parse::<IpNet>()) {
        (Ok(address), Ok(range)) => range.contains(&address),
        (Ok(address), Err(_)) => name.parse() == Ok(address),
        (Err(_), _) => host == name || host.ends_with(&format!(".{name}")),
    };
    is_listed
        || (entry.starts_with('*') && host.ends_with(&entry[1..]))
        || (entry.ends_with(['*', '.']) && host.starts_with(entry.trim_end_matches('*')))
}

/// Whether `host` is loopback or link-local, so that a proxy would reach the wrong machine.
fn is_local(host: &str) -> bool {
    match host.parse() {
        Ok(IpAddr::V4(address)) => address.is_loopback() || address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.is_loopback(),
        Err(_) => host == "localhost",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies(variables: &str) -> Proxies {
        let pairs = variables.split(';').filter_map(|pair| pair.split_once('='));
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Proxies::new(&Environment::from_variables(pairs))
    }

    #[test]
    fn each_scheme_has_its_own_proxy() {
        for (variables, expected) in [
            ("HTTPS_PROXY=a:3128", [None, Some("a")]),
            ("HTTP_PROXY=http://a;ALL_PROXY=b", [Some("a"), Some("b")]),
            ("HTTP_PROXY=a;http_proxy=b", [Some("b"), Some("b")]),
            ("ALL_PROXY=socks5://a;https_proxy=b", [None, Some("b")]),
            ("ALL_PROXY=://", [None, None]),
        ] {
            let Proxies { http, https, .. } = &proxies(variables);
            let hosts = [http, https].map(|proxy| proxy.as_ref().map(Proxy::host));
            assert_eq!(hosts, expected, "{variables}");
        }
    }

    #[test]
    fn no_proxy_covers_subdomains_ranges_and_wildcards() {
        for (list, direct, proxied) in [
            ("example.org", "s3.example.org", "badexample.org"),
            (".Example.org", "EXAMPLE.org.", "example.org.test"),
            ("a, b c,,", "c", "d"),
            ("10.0.0.0/8", "10.1.2.3", "11.1.2.3"),
            ("10.0.0.1,0.2,10.0.0.0/99", "10.0.0.1", "10.0.0.2"),
            ("fd00::/8", "[fd00::1]", "[fc00::1]"),
            ("*.example.org", "s3.example.org", "example.com"),
            ("10.1.*", "10.1.2.3", "10.10.2.3"),
            ("10.1.", "10.1.2.3", "10.10.2.3"),
            ("", "[::1]", "example.org"),
        ] {
            let proxies = proxies(&format!("NO_PROXY={list}"));
            assert!(
                proxies.bypasses(direct) && !proxies.bypasses(proxied),
                "{list}"
            );
        }
        assert!(proxies("no_proxy=*").bypasses("10.1.2.3"));
    }
}
