//! Single HTTP requests: connections, proxies, certificates, and what a status means.

use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use ureq::http::{HeaderMap, Method, Request, Response, StatusCode, header};
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, AsSendBody, Body, Proxy};

use crate::error::{Failure, one_line};
use crate::proxy::Proxies;
use crate::transfer::Range;
use crate::{Environment, retry};

/// A firewall that drops packets costs this for each attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// For any next bytes on a connection.
const TIMEOUT: Duration = Duration::from_secs(60);
/// For a metadata service, which is near or absent. AWS's own tools wait as long.
const METADATA_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);
/// More than threads download at once, so that small files need no handshake each.
const MAX_IDLE_CONNECTIONS: usize = 64;
/// Each names a file of certificate authorities that are trusted beside the system's.
const CA_BUNDLES: [&str; 3] = ["AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"];

/// Sends requests, and follows no redirect. Clones share their connections.
#[derive(Clone)]
pub(crate) struct Client {
    proxies: Proxies,
    http: Agent,
    https: Agent,
    direct: Agent,
    has_contact: Arc<AtomicBool>,
    /// For a whole request, from the DNS lookup to the last byte.
    pub(crate) request_timeout: Option<Duration>,
}

impl Client {
    /// `bundle` is the `ca_bundle` of an AWS profile.
    pub(crate) fn new(environment: &Environment, bundle: Option<PathBuf>) -> Result<Self, Failure> {
        let roots = root_certificates(environment, bundle)?;
        let agent = |proxy| agent(roots.clone(), proxy, CONNECT_TIMEOUT, TIMEOUT);
        Ok(Self {
            proxies: environment.proxies.clone(),
            http: agent(environment.proxies.http.clone()),
            https: agent(environment.proxies.https.clone()),
            direct: agent(None),
            request_timeout: None,
            has_contact: Arc::default(),
        })
    }

    /// For the metadata service of an instance or a container, which no proxy reaches.
    pub(crate) fn for_metadata() -> Self {
        let roots = RootCerts::PlatformVerifier;
        let direct = agent(roots, None, METADATA_CONNECT_TIMEOUT, METADATA_TIMEOUT);
        Self {
            proxies: Proxies::default(),
            http: direct.clone(),
            https: direct.clone(),
            direct,
            request_timeout: None,
            has_contact: Arc::default(),
        }
    }

    /// The answer, whatever its status.
    pub(crate) fn send(
        &self,
        mut request: Request<impl AsSendBody>,
    ) -> Result<Response<Body>, Failure> {
        let host = request.uri().host().unwrap_or_default();
        #[cfg(test)]
        assert_eq!(host, "127.0.0.1", "tests talk to their own servers only");
        let agent = match request.uri().scheme_str() {
            _ if self.proxies.bypasses(host) => &self.direct,
            Some("https") => &self.https,
            _ => &self.http,
        };
        if self.request_timeout.is_some() {
            let config = agent.configure_request(request);
            request = config.timeout_global(self.request_timeout).build();
        }
        let response = agent
            .run(request)
            .map_err(|error| self.connection_failure(agent, &error))?;
        self.has_contact.store(true, Ordering::Relaxed);
        Ok(response)
    }

    fn connection_failure(&self, agent: &Agent, error: &ureq::Error) -> Failure {
        let mut reason = one_line(&error.to_string());
        if agent.config().proxy().is_some() {
            reason += " (through a proxy, which must allow CONNECT to this port; list the host in no_proxy to bypass it)";
        }
        lasting_failure(error).unwrap_or_else(|| match self.has_contact.load(Ordering::Relaxed) {
            true => Failure::transient(reason),
            false => Failure::NoContact(reason),
        })
    }
}

/// The cryptography of our HTTPS clients.
#[must_use]
pub fn crypto_provider() -> Arc<rustls::crypto::CryptoProvider> {
    #[expect(
        deprecated,
        reason = "it lacks post-quantum algorithms; the other provider takes a minute to build"
    )]
    Arc::new(rustls::crypto::ring::default_provider())
}

fn agent(roots: RootCerts, proxy: Option<Proxy>, connect: Duration, idle: Duration) -> Agent {
    let tls = TlsConfig::builder()
        .root_certs(roots)
        .unversioned_rustls_crypto_provider(crypto_provider())
        .build();
    let config = Agent::config_builder()
        .tls_config(tls)
        .proxy(proxy)
        .http_status_as_error(false)
        .max_redirects(0)
        .max_idle_connections(MAX_IDLE_CONNECTIONS)
        .max_idle_connections_per_host(MAX_IDLE_CONNECTIONS)
        .timeout_connect(Some(connect))
        .timeout_per_read(Some(idle))
        .timeout_per_write(Some(idle))
        .user_agent(concat!("convoy/", env!("CARGO_PKG_VERSION")))
        // Lengths, ranges and digests are those of the plain bytes.
        .accept_encoding("identity");
    config.build().into()
}

fn root_certificates(
    environment: &Environment,
    profile_bundle: Option<PathBuf>,
) -> Result<RootCerts, Failure> {
    let mut roots = Vec::new();
    let mut bundles = Vec::from(CA_BUNDLES.map(|name| (name, environment.path(name))));
    bundles.push(("ca_bundle of the AWS profile", profile_bundle));
    for (setting, path) in bundles {
        let Some(path) = path else {
            continue;
        };
        let wrong = |reason: &str| {
            Failure::Settings(format!(
                "{setting} names {path:?}: {reason}; name a PEM file of certificates, or unset it"
            ))
        };
        let pem = fs::read(&path).map_err(|error| wrong(&error.to_string()))?;
        let before = roots.len();
        for item in parse_pem(&pem) {
            if let PemItem::Certificate(root) = item.map_err(|error| wrong(&error.to_string()))? {
                roots.push(root);
            }
        }
        if roots.len() == before {
            return Err(wrong("it contains no certificate"));
        }
    }
    if roots.is_empty() {
        return Ok(RootCerts::PlatformVerifier);
    }
    let system = rustls_native_certs::load_native_certs().certs;
    roots.extend(
        system
            .iter()
            .map(|der| Certificate::from_der(der).to_owned()),
    );
    Ok(RootCerts::Specific(Arc::new(roots)))
}

fn lasting_failure(error: &ureq::Error) -> Option<Failure> {
    let is_certificate = |error: &io::Error| {
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
        matches!(tls, Some(rustls::Error::InvalidCertificate(_)))
    };
    if matches!(error, ureq::Error::Io(error) if is_certificate(error))
        || matches!(error, ureq::Error::Rustls(_))
    {
        // rustls has no variant for this error of webpki.
        let hint = match error.to_string().contains("CaUsedAsEndEntity") {
            true => {
                "the server's certificate is marked as an authority, which no bundle makes valid: have it issued again with `-addext basicConstraints=critical,CA:FALSE` and a subjectAltName, and name that certificate"
            }
            false => "name the server's certificate authority",
        };
        return Some(Failure::Refused(format!(
            "{error}; {hint} in AWS_CA_BUNDLE or REQUESTS_CA_BUNDLE"
        )));
    }
    // These would quote the query.
    matches!(error, ureq::Error::BadUri(_) | ureq::Error::Http(_)).then(invalid_request)
}

fn invalid_request() -> Failure {
    Failure::Refused("the address or a credential has characters that HTTP does not allow".into())
}

/// A request without a body. `authorization` is the value of that header.
pub(crate) fn request(
    method: Method,
    url: &str,
    range: Range,
    authorization: Option<&str>,
) -> Result<Request<()>, Failure> {
    let mut request = Request::builder().method(method).uri(url);
    if let Some(range) = range.header() {
        request = request.header(header::RANGE, range);
    }
    if let Some(authorization) = authorization {
        request = request.header(header::AUTHORIZATION, authorization);
    }
    request.body(()).map_err(|_| invalid_request())
}

pub(crate) fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Whether the answer is about the bytes of a file, if only to say that it has none in the range.
pub(crate) fn is_answer(status: StatusCode) -> bool {
    status.is_success() || status == StatusCode::RANGE_NOT_SATISFIABLE
}

pub(crate) fn is_denial(status: StatusCode) -> bool {
    [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&status)
}

/// What a status other than success or a denial means. `code` is the bucket's name for the error.
pub(crate) fn status_failure(response: &Response<Body>, code: Option<&str>) -> Failure {
    let status = response.status();
    let code = code.map(|code| format!(" ({code})")).unwrap_or_default();
    let reason = format!("the answer is {status}{code}");
    match status.as_u16() {
        404 | 410 => Failure::Missing,
        408 | 429 | 500 | 502..=504 | 520..=524 => Failure::Transient {
            reason,
            wait: retry::requested_wait(status, response.headers(), SystemTime::now()),
        },
        _ => Failure::Refused(reason),
    }
}

/// The whole body of an answer that is not a file.
pub(crate) fn read_body(body: &mut Body, max_bytes: u64) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let read = body.as_reader().take(max_bytes + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::transient(error.to_string()))?;
    if bytes.len() as u64 > max_bytes {
        let reason = format!("the answer has more than {max_bytes} bytes");
        return Err(Failure::Refused(reason));
    }
    Ok(bytes)
}
