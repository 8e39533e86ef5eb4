//! Decides who owns the folders that earlier releases left without an owner file.

use convoy_common::owner::Adoption;

use crate::layout::latest;
use crate::owner::FolderClaim;

/// Whether the job may take over a folder that has files but no owner file.
pub(crate) fn may_adopt(claim: &FolderClaim<'_>) -> bool {
    match claim.adoption {
        Adoption::Never => false,
        // Adopt even if the manifest is corrupt, so that the job keeps its older checkpoints.
        Adoption::Unfinished => {
            let found = latest(claim.root, claim.job);
            let is_finished = matches!(found, Ok(Some((_, newest))) if newest.is_final);
            !is_finished
        }
        Adoption::Always => true,
    }
}
