//! Records which requests to buckets and web servers this process is currently retrying, and why,
//! so that progress messages can show the reason.

use std::sync::{Arc, Mutex, PoisonError, Weak};

static RETRIES: Mutex<Vec<Weak<Retry>>> = Mutex::new(Vec::new());

/// A request that is being retried. It stays listed until this is dropped.
pub(crate) struct Retry {
    address: String,
    reason: String,
    /// Whether it uploads a part of a large object.
    is_part: bool,
}

impl Retry {
    pub(crate) fn publish(address: &str, reason: &str, is_part: bool) -> Arc<Self> {
        let (address, reason) = (crate::redacted(address), reason.to_owned());
        let retry = Arc::new(Self {
            address,
            reason,
            is_part,
        });
        let mut retries = RETRIES.lock().unwrap_or_else(PoisonError::into_inner);
        retries.retain(|retry| retry.strong_count() > 0);
        retries.push(Arc::downgrade(&retry));
        retry
    }
}

/// Why a request to the same bucket or host as `address` is being retried, if one is. `address`
/// must be redacted, like the recorded ones.
#[must_use]
pub fn retry_reason(address: &str) -> Option<String> {
    // The first three parts of `scheme://host/path` identify the bucket or host.
    let store = || address.split('/').take(3);
    let retries = RETRIES.lock().unwrap_or_else(PoisonError::into_inner);
    let mut retries = retries.iter().filter_map(Weak::upgrade);
    let retry = retries.find(|retry| retry.address.split('/').take(3).eq(store()))?;
    Some(format!("waiting for the store: {}", retry.reason))
}

/// Why a part of a multipart upload is being retried, if one is. Such an upload waits out an outage
/// for minutes before it fails.
#[must_use]
pub fn upload_retry_reason() -> Option<String> {
    let retries = RETRIES.lock().unwrap_or_else(PoisonError::into_inner);
    let mut retries = retries.iter().filter_map(Weak::upgrade);
    let retry = retries.find(|retry| retry.is_part)?;
    Some(retry.reason.clone())
}
