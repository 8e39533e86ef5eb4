//! Counts the copies that [`Claim::stage_code`] makes against the store's size limit. Versions of a
//! project share their objects, but each has a whole copy, which is evicted with it.
//!
//! A copy is recorded in its claim as a dummy object, as built folders are.

use std::path::PathBuf;

use super::Claim;
use crate::{ContentId, Digest, InputError, Progress, digest_of};

/// The digest of the dummy object for the copy of input `id`.
pub(super) fn copy_digest(id: &Digest) -> Digest {
    digest_of(format!("convoy copy of code {id}").as_bytes())
}

impl Claim {
    /// Reserves `bytes` for the copy of this code, and returns its folder, which may not exist. The
    /// job has been accepted, so the inputs of others must not keep it from starting: if they are
    /// all in use, the copy may exceed the store's limit, though not fill the disk.
    pub(crate) fn reserve_code_copy(
        &self,
        bytes: u64,
        progress: &Progress,
    ) -> Result<PathBuf, InputError> {
        let (store, id) = (self.store(), self.id());
        let folder = store.code_folder(&id);
        if !folder.is_dir() {
            let _lock = store.lock()?;
            let digest = copy_digest(&id);
            let copy = [ContentId { digest, bytes }];
            match store.ensure_space(&id, &copy, bytes, progress) {
                Err(InputError::OverLimit {
                    needed_bytes,
                    in_use_bytes,
                    ..
                }) => {
                    let mut enlarged = store.clone();
                    enlarged.limit_bytes = needed_bytes.saturating_add(in_use_bytes);
                    enlarged.ensure_space(&id, &copy, bytes, progress)?;
                }
                result => result?,
            }
            if !store.claimed_objects(&id).contains(&copy[0]) {
                self.append(&copy)?;
            }
        }
        Ok(folder)
    }
}
