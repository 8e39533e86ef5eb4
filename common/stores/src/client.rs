//! The blocking HTTP client for buckets and web servers: proxies, root certificates, timeouts, and
//! the classification of failures.

use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use ureq::http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, AsSendBody, Body, Proxy, SendBody, Timeout};

use crate::error::{AttemptError, one_line};
use crate::proxy::Proxies;
use crate::throughput::MinThroughput;
use crate::transfer::Range;
use crate::upload_body::{MinUploadRate, UploadBody};
use crate::{Environment, retry};

/// Kept short, because behind a firewall that drops packets, every attempt takes this long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Applies to each read and write, and to all headers of a response together.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A larger body is sent with `Expect: 100-continue`, so it waits for the server's consent.
/// Otherwise a server that rejects the request may close the connection without reading the body,
/// and its response would be lost in the failed write.
const MAX_UNANNOUNCED_BYTES: usize = 64 << 10;
/// Short, because a metadata service is either local or absent. AWS's own tools use the same value.
const METADATA_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);
/// Exceeds the number of download threads, so that small files reuse connections.
const MAX_IDLE_CONNECTIONS: usize = 64;
/// Variables that name CA bundles to trust in addition to the system's roots.
const CA_BUNDLES: [&str; 3] = ["AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"];

/// An HTTP client that does not follow redirects. Clones share the connection pools.
#[derive(Clone)]
pub(crate) struct Client {
    proxies: Proxies,
    http: Agent,
    https: Agent,
    direct: Agent,
    /// Whether any request has had a response. Until then, connection errors get fewer retries.
    got_response: Arc<AtomicBool>,
    is_shut_down: Arc<AtomicBool>,
    min_upload_rate: Arc<MinUploadRate>,
    /// The timeout for a whole request, from the DNS lookup to the last byte.
    pub(crate) request_timeout: Option<Duration>,
}

impl Client {
    /// `bundle` is the `ca_bundle` of an AWS profile.
    pub(crate) fn new(
        environment: &Environment,
        bundle: Option<PathBuf>,
    ) -> Result<Self, AttemptError> {
        let roots = root_certificates(environment, bundle)?;
        let agent = |proxy| agent(roots.clone(), proxy, CONNECT_TIMEOUT, IDLE_TIMEOUT);
        Ok(Self {
            proxies: environment.proxies.clone(),
            http: agent(environment.proxies.http.clone()),
            https: agent(environment.proxies.https.clone()),
            direct: agent(None),
            request_timeout: None,
            got_response: Arc::default(),
            is_shut_down: Arc::default(),
            min_upload_rate: Arc::default(),
        })
    }

    /// A client for the instance or container metadata service, which a proxy can't reach.
    pub(crate) fn for_metadata() -> Self {
        Self::for_metadata_within(METADATA_TIMEOUT)
    }

    /// Like [`Self::for_metadata`], for a request whose response may take up to `timeout`.
    pub(crate) fn for_metadata_within(timeout: Duration) -> Self {
        let roots = RootCerts::PlatformVerifier;
        let direct = agent(roots, None, METADATA_CONNECT_TIMEOUT, timeout);
        Self {
            proxies: Proxies::default(),
            http: direct.clone(),
            https: direct.clone(),
            direct,
            request_timeout: None,
            got_response: Arc::default(),
            is_shut_down: Arc::default(),
            min_upload_rate: Arc::default(),
        }
    }

    /// Fails the running and all later requests of this client and its clones.
    pub(crate) fn shut_down(self) {
        self.is_shut_down.store(true, Ordering::Relaxed);
        for agent in [self.http, self.https, self.direct] {
            agent.shutdown();
        }
    }

    /// Returns the response, even if it has an error status.
    pub(crate) fn send(
        &self,
        request: Request<impl AsSendBody>,
    ) -> Result<Response<Body>, AttemptError> {
        self.send_within(request, None)
    }

    /// Like [`Self::send`], with a body that may be large.
    pub(crate) fn upload(
        &self,
        mut request: Request<()>,
        mut body: UploadBody<'_>,
    ) -> Result<Response<Body>, AttemptError> {
        let length = body.bytes.len();
        let timeout = Some(IDLE_TIMEOUT + self.min_upload_rate.time_for(length));
        if length <= MAX_UNANNOUNCED_BYTES {
            return self.send_within(request.map(|()| body.bytes), timeout);
        }
        let headers = request.headers_mut();
        headers.insert(header::EXPECT, HeaderValue::from_static("100-continue"));
        headers.insert(header::CONTENT_LENGTH, length.into());
        let reader = SendBody::from_reader(&mut body);
        self.send_within(request.map(|()| reader), timeout)
    }

    fn send_within(
        &self,
        request: Request<impl AsSendBody>,
        body_timeout: Option<Duration>,
    ) -> Result<Response<Body>, AttemptError> {
        let host = request.uri().host().unwrap_or_default();
        #[cfg(test)]
        assert_eq!(host, "127.0.0.1", "tests talk to their own servers only");
        let agent = match request.uri().scheme_str() {
            _ if self.proxies.bypasses(host) => &self.direct,
            Some("https") => &self.https,
            _ => &self.http,
        };
        let request = agent
            .configure_request(request)
            .timeout_global(self.request_timeout)
            .timeout_send_body(body_timeout)
            .build();
        let response = agent.run(request);
        // The link may just be slow, so allow later uploads more time.
        if let Err(ureq::Error::Timeout(Timeout::SendBody)) = response {
            self.min_upload_rate.lower();
        }
        let response = response.map_err(|error| self.connection_failure(agent, &error))?;
        self.got_response.store(true, Ordering::Relaxed);
        Ok(response)
    }

    fn connection_failure(&self, agent: &Agent, error: &ureq::Error) -> AttemptError {
        if self.is_shut_down.load(Ordering::Relaxed) {
            return AttemptError::InvalidResponse("the request was cancelled".to_owned());
        }
        let mut reason = one_line(&error.to_string());
        if agent.config().proxy().is_some() {
            reason += ". The request went through a proxy, which must allow CONNECT to this port; to bypass the proxy, list the host in no_proxy";
        }
        permanent_failure(error).unwrap_or_else(|| {
            match self.got_response.load(Ordering::Relaxed) {
                true => AttemptError::transient(reason),
                false => AttemptError::NeverConnected(reason),
            }
        })
    }
}

/// The rustls provider for Convoy's HTTPS clients.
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
        .timeout_recv_response(Some(idle))
        .timeout_per_read(Some(idle))
        .timeout_per_write(Some(idle))
        .user_agent(concat!("convoy/", env!("CARGO_PKG_VERSION")))
        // Lengths, ranges and digests must refer to the unencoded bytes.
        .accept_encoding("identity");
    config.build().into()
}

fn root_certificates(
    environment: &Environment,
    profile_bundle: Option<PathBuf>,
) -> Result<RootCerts, AttemptError> {
    let mut roots = Vec::new();
    let mut bundles = Vec::from(CA_BUNDLES.map(|name| (name, environment.path(name))));
    bundles.push(("ca_bundle of the AWS profile", profile_bundle));
    for (setting, path) in bundles {
        let Some(path) = path else {
            continue;
        };
        let invalid = |reason: &str| {
            AttemptError::Settings(format!(
                "{setting} points to {path:?}, which can't be used: {reason}; set it to a PEM \
                 file of certificates, or unset it"
            ))
        };
        let pem = fs::read(&path).map_err(|error| invalid(&error.to_string()))?;
        let before = roots.len();
        for item in parse_pem(&pem) {
            if let PemItem::Certificate(root) = item.map_err(|error| invalid(&error.to_string()))? {
                roots.push(root);
            }
        }
        if roots.len() == before {
            return Err(invalid("it contains no certificate"));
        }
    }
    if roots.is_empty() {
        return Ok(RootCerts::PlatformVerifier);
    }
    // Specific roots replace the platform's verifier, so add the system's roots to them.
    let system = rustls_native_certs::load_native_certs().certs;
    roots.extend(
        system
            .iter()
            .map(|der| Certificate::from_der(der).to_owned()),
    );
    Ok(RootCerts::Specific(Arc::new(roots)))
}

/// Recognizes the errors that a retry can't fix: TLS errors and malformed requests.
fn permanent_failure(error: &ureq::Error) -> Option<AttemptError> {
    let is_certificate = |error: &io::Error| {
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
        matches!(tls, Some(rustls::Error::InvalidCertificate(_)))
    };
    if matches!(error, ureq::Error::Io(error) if is_certificate(error))
        || matches!(error, ureq::Error::Rustls(_))
    {
        // Match on the text, because rustls has no variant for this webpki error.
        let hint = match error.to_string().contains("CaUsedAsEndEntity") {
            true => {
                "the server's certificate is marked as a CA certificate, which is not allowed \
                 for a server. Reissue it with a subjectAltName and openssl's `-addext \
                 basicConstraints=critical,CA:FALSE`, then specify the new certificate"
            }
            false => "specify the server's CA certificate",
        };
        // Report a settings error: which CAs are trusted depends on the machine, so another node
        // may succeed.
        return Some(AttemptError::Settings(format!(
            "{error}; {hint} in AWS_CA_BUNDLE or REQUESTS_CA_BUNDLE"
        )));
    }
    // Replace the messages of these errors, which would leak the URL's query.
    matches!(error, ureq::Error::BadUri(_) | ureq::Error::Http(_)).then(invalid_request)
}

fn invalid_request() -> AttemptError {
    AttemptError::InvalidResponse(
        "the address or a credential has characters that HTTP does not allow".into(),
    )
}

/// Builds a request without a body. `authorization` is the value of the `Authorization` header.
pub(crate) fn request(
    method: Method,
    url: &str,
    range: Range,
    authorization: Option<&str>,
) -> Result<Request<()>, AttemptError> {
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

/// Whether the response describes the file. 416 does: the range is past the file's end.
pub(crate) fn is_file_response(status: StatusCode) -> bool {
    status.is_success() || status == StatusCode::RANGE_NOT_SATISFIABLE
}

pub(crate) fn is_access_denied(status: StatusCode) -> bool {
    [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&status)
}

/// Classifies a status other than success or access denied. `code` is the bucket's error code.
pub(crate) fn status_failure(response: &Response<Body>, code: Option<&str>) -> AttemptError {
    let status = response.status();
    let is_not_implemented =
        status == StatusCode::NOT_IMPLEMENTED || code == Some("NotImplemented");
    let code = code.map(|code| format!(" ({code})")).unwrap_or_default();
    let reason = format!("the server returned {status}{code}");
    match status.as_u16() {
        _ if is_not_implemented => AttemptError::NotImplemented(reason),
        404 | 410 => AttemptError::Missing,
        // Timeouts, rate limits and temporary server errors; 520 to 524 are Cloudflare's.
        408 | 429 | 500 | 502..=504 | 520..=524 => AttemptError::Transient {
            reason,
            wait: retry::requested_wait(status, response.headers(), SystemTime::now()),
        },
        _ => AttemptError::InvalidResponse(reason),
    }
}

/// Reads a whole response body into memory. Not for file downloads.
pub(crate) fn read_body(body: &mut Body, max_bytes: u64) -> Result<Vec<u8>, AttemptError> {
    let mut bytes = Vec::new();
    let minimum = MinThroughput::for_document();
    let reader = minimum.measure(body.as_reader());
    let read = reader.take(max_bytes + 1).read_to_end(&mut bytes);
    read.map_err(|error| AttemptError::transient(error.to_string()))?;
    if bytes.len() as u64 > max_bytes {
        let reason = format!("the response has more than {max_bytes} bytes");
        return Err(AttemptError::InvalidResponse(reason));
    }
    Ok(bytes)
}
