//! A client's token, which follows rotations of the certificate authority.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::bearer::{Fingerprint, Token};

/// Clones share the token.
#[derive(Clone, Debug)]
pub(crate) struct SharedToken(Arc<Mutex<TokenState>>);

#[derive(Debug)]
pub(crate) struct TokenState {
    pub(crate) token: Token,
    /// The stamp that came with a worker's token; 0 at first.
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

    /// Trusts only the given authority from now on, also in later processes if there is a file.
    pub(crate) fn pin(&self, fingerprint: Fingerprint) {
        let mut state = self.lock();
        if state.token.fingerprint() == fingerprint {
            return;
        }
        state.token = state.token.with_fingerprint(fingerprint);
        let Some(path) = &state.file else { return };
        let text = state.token.expose();
        if let Err(error) = convoy_files::replace_private(path, |file| writeln!(file, "{text}")) {
            tracing::warn!(%error, "the saved login still trusts the cluster's old authority");
        }
    }
}
