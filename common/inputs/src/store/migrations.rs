//! Finds and counts the copies of code that earlier releases left in a store.

use std::path::PathBuf;

use super::code_copy::copy_digest;
use super::eviction::total_size_on_disk;
use super::{Store, VIEWS};
use crate::{ContentId, Digest, MAX_CODE_BYTES};

impl Store {
    /// The copy of an earlier release stays in use until its input is evicted.
    pub(super) fn code_folder(&self, id: &Digest) -> PathBuf {
        let former = self.path(VIEWS, id).join("code");
        match former.is_dir() {
            true => former,
            false => self.view_folder(id).join("code"),
        }
    }

    /// The objects that an input claims. Earlier releases did not record their copies of code, so
    /// such a copy is added, with the size of the input.
    pub(super) fn counted_objects(&self, id: &Digest) -> Vec<ContentId> {
        let mut objects = self.claimed_objects(id);
        let digest = copy_digest(id);
        if objects.iter().all(|object| object.digest != digest) && self.code_folder(id).is_dir() {
            let bytes = total_size_on_disk(objects.iter().copied()).min(MAX_CODE_BYTES);
            objects.push(ContentId { digest, bytes });
        }
        objects
    }
}
