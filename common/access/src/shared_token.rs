//! A client's bearer token, shared by all its connections. A token contains the fingerprint of the
//! cluster's certificate authority, so it has to be updated when that authority is replaced.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::bearer::{Fingerprint, Token};

/// Clones share the token.
#[derive(Clone, Debug)]
pub(crate) struct SharedToken(Arc<Mutex<TokenState>>);

#[derive(Debug)]
pub(crate) struct TokenState {
    pub(crate) token: Token,
    /// Identifies the set of trusted authorities that a worker's token was issued for. It is 0
    /// until the token is first replaced.
    pub(crate) trust_stamp: u64,
    /// Where the token is saved.
    pub(crate) file: Option<PathBuf>,
}

impl SharedToken {
    pub(crate) fn new(token: Token) -> Self {
        Self(Arc::new(Mutex::new(TokenState {
            token,
            trust_stamp: 0,
            file: None,
        })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, TokenState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the token to trust only the given authority. If the token is saved in a file,
    /// rewrites that file so that later processes do the same.
    pub(crate) fn pin(&self, fingerprint: Fingerprint) {
        let mut state = self.lock();
        if state.token.fingerprint() == fingerprint {
            return;
        }
        state.token = state.token.with_fingerprint(fingerprint);
        let Some(path) = &state.file else { return };
        let text = state.token.expose();
        if let Err(error) = convoy_files::replace_private(path, |file| writeln!(file, "{text}")) {
            tracing::warn!(%error, "cannot update the saved login, so it still trusts the cluster's old certificate authority");
        }
    }
}
