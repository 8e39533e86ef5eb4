//! The Hugging Face Hub as a web server: where it is, and who gets its token.

use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs};

use ureq::Body;
use ureq::http::{HeaderMap, Method, Response};
use url::Url;

use crate::address::Location;
use crate::client::header_text;
use crate::error::Failure;
use crate::retry::{Attempts, MAX_ATTEMPTS};
use crate::transfer::Range;
use crate::web::Browser;
use crate::{Environment, Remote, StoreError};

const HUB: &str = "https://huggingface.co";
/// The Hub's short name. The hosts that large files are redirected to need no token, and get none.
const HUB_ALIAS: &str = "https://hf.co";
/// For an answer that the caller can do without. The firewalls of compute nodes often drop packets.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(10);

/// The user's token, and the hosts that may see it.
#[derive(Clone)]
pub(crate) struct HubToken {
    origins: Vec<url::Origin>,
    /// The token, and where it was found.
    token: Option<(String, String)>,
}

impl HubToken {
    pub(crate) fn new(environment: &Environment) -> Self {
        let hubs = [HUB, HUB_ALIAS]
            .into_iter()
            .chain(environment.get("HF_ENDPOINT"));
        let in_variable = ["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"]
            .into_iter()
            .find_map(|name| Some((environment.get(name)?.trim().to_owned(), name.to_owned())));
        let in_file = || {
            let path = environment.path("HF_TOKEN_PATH");
            let path = path.unwrap_or_else(|| HubClient::home(environment).join("token"));
            let token = fs::read_to_string(&path).ok()?.trim().to_owned();
            (!token.is_empty()).then(|| (token, format!("{path:?}")))
        };
        Self {
            origins: hubs
                .filter_map(|hub| Some(Url::parse(hub).ok()?.origin()))
                .collect(),
            token: in_variable.or_else(in_file),
        }
    }

    /// Scheme, host and port all count.
    pub(crate) fn is_hub(&self, url: &Url) -> bool {
        self.origins.contains(&url.origin())
    }

    pub(crate) fn authorization(&self, url: &Url) -> Option<String> {
        let (token, _) = self.token.as_ref().filter(|_| self.is_hub(url))?;
        Some(format!("Bearer {token}"))
    }

    /// The cure for a denial by the Hub.
    pub(crate) fn advice(&self, headers: &HeaderMap) -> String {
        let is_gated = header_text(headers, "x-error-code") == Some("GatedRepo");
        match (&self.token, is_gated) {
            (None, true) => {
                "the repository is gated: accept its terms on its page, and set HF_TOKEN".to_owned()
            }
            (None, false) => "check the name, or set HF_TOKEN".to_owned(),
            (Some((_, source)), true) => format!(
                "the repository is gated: accept its terms on its page with the account of the token in {source}, and let that token read gated repositories"
            ),
            (Some((_, source)), false) => format!(
                "check the name, and that the token in {source} is valid and may read the repository"
            ),
        }
    }
}

/// The Hub's answer about a file.
pub struct Description {
    /// Where the answer came from, after renames. Not redacted.
    pub address: String,
    /// With commit, digest and size.
    pub headers: HeaderMap,
}

/// Requests to the Hub that `HF_ENDPOINT` names, with the user's token.
pub struct HubClient {
    environment: Environment,
}

impl HubClient {
    /// Sends no request yet.
    #[must_use]
    pub fn new(environment: Environment) -> Self {
        Self { environment }
    }

    /// The folder of Hugging Face's tools.
    #[must_use]
    pub fn home(environment: &Environment) -> PathBuf {
        environment.path("HF_HOME").unwrap_or_else(|| {
            let caches = (environment.path("XDG_CACHE_HOME")).or(environment.in_home(".cache"));
            let caches = caches.unwrap_or_else(|| env::temp_dir().join(".cache"));
            caches.join("huggingface")
        })
    }

    /// The address of the Hub, without a slash at its end.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        let endpoint = self.environment.get("HF_ENDPOINT");
        endpoint.unwrap_or(HUB).trim_end_matches('/')
    }

    /// The headers with which the Hub describes a file. Redirects of renamed repositories and of
    /// mirrors are followed, but not the last one to where the bytes are: that host knows neither
    /// commit nor digest. A caller that `has_fallback` gets the first failure within seconds.
    ///
    /// # Errors
    /// If the Hub can't be reached, does not have the file, or denies it.
    pub fn describe(&self, address: &str, has_fallback: bool) -> Result<Description, StoreError> {
        let Location::Web(url) = Location::parse(address)? else {
            let reason = "HF_ENDPOINT must begin with https:// or http://".to_owned();
            return Err(Failure::Settings(reason).at(address, 0));
        };
        let mut browser =
            Browser::new(&self.environment).map_err(|failure| failure.at(address, 0))?;
        browser.client.request_timeout = has_fallback.then_some(FALLBACK_TIMEOUT);
        let is_description = |response: &Response<Body>| {
            let text = |name| header_text(response.headers(), name);
            text("x-repo-commit").is_some() && !text("location").is_some_and(is_on_same_host)
        };
        let attempts = Attempts::new(address, if has_fallback { 1 } else { MAX_ATTEMPTS });
        let (url, response) =
            attempts.run(|| browser.follow(&Method::HEAD, &url, Range::ALL, is_description))?;
        Ok(Description {
            address: url.into(),
            headers: response.into_parts().0.headers,
        })
    }

    /// Like [`Remote::open_parent`].
    ///
    /// # Errors
    /// If the address can't be parsed, or the settings are wrong.
    pub fn open_parent(&self, address: &str) -> Result<Remote, StoreError> {
        Remote::new(address, true, &self.environment)
    }
}

fn is_on_same_host(location: &str) -> bool {
    location.starts_with('/') && !location.starts_with("//")
}
