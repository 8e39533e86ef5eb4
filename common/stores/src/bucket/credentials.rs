//! Caches a bucket's credentials: they are loaded for the first request and refreshed before they
//! expire.

use std::error::Error;
use std::iter;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::executor::block_on;
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, ProvideCredential, SignRequest, SigningCredential};
use ureq::http::Request;

use crate::error::{AttemptError, one_line};

/// A credential, with a description of its source for error messages.
pub(super) struct Identity<K> {
    pub(super) credential: K,
    pub(super) source: String,
}

/// `Ok(None)` if a source is not configured. A configured source that fails is an error, because
/// falling back would access the bucket under another identity.
pub(super) type LookupResult<K> = Result<Option<Identity<K>>, String>;

pub(super) struct CredentialCache<K>(Mutex<State<K>>);

struct State<K> {
    /// None for anonymous requests.
    identity: Option<Identity<K>>,
    /// False before the first lookup and after `invalidate`.
    is_current: bool,
}

impl<K: SigningCredential> CredentialCache<K> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(State {
            identity: None,
            is_current: false,
        }))
    }

    /// The credential to sign with, if any. Other threads wait while one runs `lookup`.
    pub(super) fn get(
        &self,
        lookup: impl FnOnce() -> LookupResult<K>,
    ) -> Result<Option<K>, AttemptError> {
        let mut state = self.lock();
        let previous = state
            .identity
            .as_ref()
            .map(|cached| cached.credential.clone());
        // `is_valid` may turn false some time before the expiry, to trigger an early refresh.
        // `is_valid_at` below tests the exact expiry.
        if state.is_current && previous.as_ref().is_none_or(K::is_valid) {
            return Ok(previous);
        }
        match (lookup(), previous) {
            (Ok(Some(identity)), _) => state.identity = Some(identity),
            // There are no credentials, so requests stay anonymous.
            (Ok(None), None) => {}
            (Err(reason), None) => return Err(AttemptError::Settings(reason)),
            // Keep the unexpired credential: its source may be briefly unavailable.
            (_, Some(previous)) if previous.is_valid_at(Timestamp::now()) => {}
            (Ok(None), Some(_)) => {
                return Err(AttemptError::transient("the credentials have expired"));
            }
            (Err(reason), Some(_)) => return Err(AttemptError::transient(reason)),
        }
        state.is_current = true;
        Ok(state
            .identity
            .as_ref()
            .map(|cached| cached.credential.clone()))
    }

    /// Forces a new lookup for the next request, because keys in files are rotated without notice.
    pub(super) fn invalidate(&self) {
        self.lock().is_current = false;
    }

    pub(super) fn source(&self) -> Option<String> {
        let state = self.lock();
        state.identity.as_ref().map(|cached| cached.source.clone())
    }

    fn lock(&self) -> MutexGuard<'_, State<K>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs a reqsign provider synchronously and labels the result with `source`.
pub(super) fn query_provider<P: ProvideCredential>(
    provider: &P,
    context: &Context,
    source: &str,
) -> LookupResult<P::Credential> {
    // reqsign creates a Tokio timer when a program supplies a Google identity, and panics without a
    // runtime. The timer need not fire, since we run the program with a timeout of our own.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .map_err(|error| format!("{source}: {error}"))?;
    let entered = runtime.enter();
    let result = block_on(provider.provide_credential(context));
    drop(entered);
    // Unlike dropping it, this is also allowed inside another runtime.
    runtime.shutdown_background();
    let result = result.map_err(|error| format!("{source}: {}", with_causes(&error)))?;
    Ok(result.map(|credential| Identity {
        credential,
        source: source.to_owned(),
    }))
}

pub(super) fn sign<S: SignRequest>(
    signer: &S,
    context: &Context,
    request: Request<()>,
    credential: &S::Credential,
) -> Result<Request<()>, AttemptError> {
    let (mut parts, ()) = request.into_parts();
    let signed = block_on(signer.sign_request(context, &mut parts, Some(credential), None));
    signed.map_err(|error| {
        let reason = format!("the request can't be signed: {}", with_causes(&error));
        match error.is_retryable() {
            true => AttemptError::transient(reason),
            false => AttemptError::Settings(reason),
        }
    })?;
    Ok(Request::from_parts(parts, ()))
}

fn with_causes(error: &reqsign_core::Error) -> String {
    let causes = iter::successors(Some(error as &dyn Error), |error| (*error).source());
    let texts: Vec<String> = causes.map(|error| one_line(&error.to_string())).collect();
    texts.join(": ")
}
