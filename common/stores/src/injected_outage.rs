//! Lets a chaos test make all of this process's requests to buckets fail.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::error::AttemptError;

const REASON: &str = "the bucket is unavailable because of a chaos test";

static OUTAGES: Mutex<Vec<Weak<InjectedOutage>>> = Mutex::new(Vec::new());

/// An outage of all buckets, which lasts until this is dropped.
#[derive(Debug)]
pub struct InjectedOutage {
    allows_retries: bool,
}

impl InjectedOutage {
    /// With `allows_retries`, requests fail as after status 503. Otherwise they fail permanently.
    #[must_use]
    pub fn start(allows_retries: bool) -> Arc<Self> {
        let outage = Arc::new(Self { allows_retries });
        let mut outages = OUTAGES.lock().unwrap_or_else(PoisonError::into_inner);
        outages.retain(|outage| outage.strong_count() > 0);
        outages.push(Arc::downgrade(&outage));
        outage
    }

    /// Fails during an outage. Call before each request to a bucket.
    pub(crate) fn check() -> Result<(), AttemptError> {
        let outages = OUTAGES.lock().unwrap_or_else(PoisonError::into_inner);
        match outages.iter().rev().find_map(Weak::upgrade) {
            None => Ok(()),
            Some(outage) if outage.allows_retries => Err(AttemptError::transient(REASON)),
            Some(_) => Err(AttemptError::InvalidResponse(REASON.to_owned())),
        }
    }
}
