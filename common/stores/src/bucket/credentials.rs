//! The credentials of a bucket: loaded for its first request, and again before they expire.

use std::error::Error;
use std::iter;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::executor::block_on;
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, ProvideCredential, SignRequest, SigningCredential};
use ureq::http::Request;

use crate::error::{Failure, one_line};

/// A credential, and where it was found, in words for messages.
pub(super) struct Identity<K> {
    pub(super) credential: K,
    pub(super) source: String,
}

/// The outcome of a search. A source that is configured and fails is an error, never a reason to
/// try the next one: that would read the bucket as somebody else.
pub(super) type Found<K> = Result<Option<Identity<K>>, String>;

pub(super) struct Credentials<K>(Mutex<State<K>>);

struct State<K> {
    /// None for anonymous requests.
    identity: Option<Identity<K>>,
    is_current: bool,
}

impl<K: SigningCredential> Credentials<K> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(State {
            identity: None,
            is_current: false,
        }))
    }

    /// The credential to sign with, if there is any. Other threads wait while one searches.
    pub(super) fn get(&self, search: impl FnOnce() -> Found<K>) -> Result<Option<K>, Failure> {
        let mut state = self.lock();
        let previous = state
            .identity
            .as_ref()
            .map(|known| known.credential.clone());
        if state.is_current && previous.as_ref().is_none_or(K::is_valid) {
            return Ok(previous);
        }
        match (search(), previous) {
            (Ok(Some(identity)), _) => state.identity = Some(identity),
            (Ok(None), None) => {}
            (Err(reason), None) => return Err(Failure::Settings(reason)),
            // A source that worked before may be down for a moment.
            (_, Some(previous)) if previous.is_valid_at(Timestamp::now()) => {}
            (Ok(None), Some(_)) => return Err(Failure::transient("the credentials have expired")),
            (Err(reason), Some(_)) => return Err(Failure::transient(reason)),
        }
        state.is_current = true;
        Ok(state
            .identity
            .as_ref()
            .map(|known| known.credential.clone()))
    }

    /// Makes the next request search again: keys in files are rotated without notice.
    pub(super) fn expire(&self) {
        self.lock().is_current = false;
    }

    pub(super) fn source(&self) -> Option<String> {
        let state = self.lock();
        state.identity.as_ref().map(|known| known.source.clone())
    }

    fn lock(&self) -> MutexGuard<'_, State<K>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What one of reqsign's providers finds.
pub(super) fn provide<P: ProvideCredential>(
    provider: &P,
    context: &Context,
    source: &str,
) -> Found<P::Credential> {
    let found = block_on(provider.provide_credential(context));
    let found = found.map_err(|error| format!("{source}: {}", with_causes(&error)))?;
    Ok(found.map(|credential| Identity {
        credential,
        source: source.to_owned(),
    }))
}

pub(super) fn sign<S: SignRequest>(
    signer: &S,
    context: &Context,
    request: Request<()>,
    credential: &S::Credential,
) -> Result<Request<()>, Failure> {
    let (mut parts, ()) = request.into_parts();
    let signed = block_on(signer.sign_request(context, &mut parts, Some(credential), None));
    signed.map_err(|error| {
        let reason = format!("the request can't be signed: {}", with_causes(&error));
        match error.is_retryable() {
            true => Failure::transient(reason),
            false => Failure::Settings(reason),
        }
    })?;
    Ok(Request::from_parts(parts, ()))
}

fn with_causes(error: &reqsign_core::Error) -> String {
    let causes = iter::successors(Some(error as &dyn Error), |error| (*error).source());
    let texts: Vec<String> = causes.map(|error| one_line(&error.to_string())).collect();
    texts.join(": ")
}
