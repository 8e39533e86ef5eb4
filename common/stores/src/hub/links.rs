//! Caches download links for files on the Hugging Face Hub. Getting a link takes a *resolve*
//! request, which the Hub rate-limits, so each link is reused for as long as it works.
//!
//! **Invariant:** a file is resolved again only when its link is rejected, and by only one thread.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime};

use ureq::Body;
use ureq::http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use url::Url;

use super::has_metadata;
use crate::client::header_text;
use crate::error::{AttemptError, store_problem};
use crate::retry::requested_wait;
use crate::transfer::Range;
use crate::web::{WebClient, redirect_target};

/// The header in which the Hub reports the hash of a file's content.
pub(super) const LINKED_ETAG: &str = "x-linked-etag";
/// The cache is cleared at this many links. That is more than a free account may resolve in the
/// hour for which a link is valid. Each link takes about 2 kB.
const MAX_LINKS: usize = 100_000;

#[derive(Default)]
pub(crate) struct HubLinks {
    /// The cached links, keyed by the path of the file's URL.
    slots: Mutex<HashMap<String, Slot>>,
    /// When the Hub's rate limit allows resolves again, if it was reached.
    exhausted_until: Mutex<Option<Instant>>,
}

/// One file's cached link. It is locked while the file is being resolved.
type Slot = Arc<Mutex<Option<Link>>>;

/// Where the content of a file is.
#[derive(Clone, PartialEq)]
struct Link {
    url: Url,
    /// The content hash that the Hub reported. It is set if `url` is on the CDN.
    hash: Option<HeaderValue>,
}

impl HubLinks {
    /// Requests the file at the Hub's `url`. A response from the CDN gets [`LINKED_ETAG`].
    pub(crate) fn get(
        &self,
        client: &WebClient,
        url: &Url,
        range: Range,
    ) -> Result<Response<Body>, AttemptError> {
        let slot = self.slot(url);
        // Try the cached link first. A transient error does not show that the link is bad, so
        // return it for the caller to retry.
        let known = lock(&slot).clone();
        let response = known.as_ref().map(|link| link.get(client, range));
        if let Some(response @ (Ok(_) | Err(AttemptError::Transient { .. }))) = response {
            return response;
        }
        // There is no link, or it failed. Resolve the file, unless another thread has just done so.
        let mut current = lock(&slot);
        let link = match current.clone().filter(|_| *current != known) {
            Some(from_another_thread) => from_another_thread,
            None => current.insert(self.resolve(client, url)?).clone(),
        };
        drop(current);
        link.get(client, range)
    }

    fn slot(&self, url: &Url) -> Slot {
        let mut slots = lock(&self.slots);
        if slots.len() >= MAX_LINKS && !slots.contains_key(url.path()) {
            slots.clear();
        }
        Arc::clone(slots.entry(url.path().to_owned()).or_default())
    }

    /// Asks the Hub for a file's link. The request has no range, so that the link is not signed for
    /// one range only.
    fn resolve(&self, client: &WebClient, url: &Url) -> Result<Link, AttemptError> {
        let exhausted_until = *lock(&self.exhausted_until);
        let wait = exhausted_until.and_then(|end| end.checked_duration_since(Instant::now()));
        if wait.is_some() {
            let reason = "the Hugging Face rate limit was reached".to_owned();
            return Err(AttemptError::Transient { reason, wait });
        }
        let resolved = client.follow(&Method::HEAD, url, Range::ALL, has_metadata);
        // Find out whether later resolves must wait. If this was the last request allowed, read the
        // time left in the window as if the status had been 429.
        let wait = match &resolved {
            Ok((_, response)) if is_last_allowed(response.headers()) => {
                let status = StatusCode::TOO_MANY_REQUESTS;
                requested_wait(status, response.headers(), SystemTime::now())
            }
            Err(AttemptError::Transient { wait, .. }) => *wait,
            Ok(_) | Err(_) => None,
        };
        if let Some(wait) = wait {
            *lock(&self.exhausted_until) = Some(Instant::now() + wait);
        }
        let (url, response) = resolved?;
        // Without a redirect, the Hub serves the file itself.
        let Some(location) = header_text(response.headers(), "location") else {
            return Ok(Link { url, hash: None });
        };
        Ok(Link {
            url: redirect_target(&url, location)?,
            hash: response.headers().get(LINKED_ETAG).cloned(),
        })
    }
}

impl Link {
    fn get(&self, client: &WebClient, range: Range) -> Result<Response<Body>, AttemptError> {
        let (_, mut response) = match client.follow(&Method::GET, &self.url, range, |_| false) {
            // The link has probably expired. The denial is temporary, because the next attempt gets
            // a new link.
            Err(AttemptError::Forbidden(_) | AttemptError::TemporaryDenial(_))
                if self.hash.is_some() =>
            {
                let reason = store_problem("the Hugging Face CDN rejected the download link");
                return Err(AttemptError::TemporaryDenial(reason.into()));
            }
            result => result?,
        };
        if let Some(hash) = self.hash.clone() {
            response.headers_mut().entry(LINKED_ETAG).or_insert(hash);
        }
        Ok(response)
    }
}

/// Whether the rate limit is now used up. The parameter `r` of the `RateLimit` header counts the
/// remaining requests.
fn is_last_allowed(headers: &HeaderMap) -> bool {
    let text = header_text(headers, "ratelimit").unwrap_or_default();
    text.split([';', ','])
        .any(|parameter| parameter.trim() == "r=0")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
