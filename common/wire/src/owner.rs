//! Protobuf conversions for `JobOwner`, which identifies the folders that a job may write to. Its
//! *adoption* modes say whether the job may take over an existing folder that has no recorded
//! owner.

use convoy_common::ids::JobId;
use convoy_common::owner::{Adoption, JobOwner, OwnerToken};
use convoy_proto::v1;

#[must_use]
pub fn job_owner(owner: JobOwner) -> v1::JobOwner {
    let adoption = |adoption| match adoption {
        Adoption::Never => v1::Adoption::Never,
        Adoption::Unfinished => v1::Adoption::Unfinished,
        Adoption::Always => v1::Adoption::Always,
    };
    v1::JobOwner {
        token: owner.token.0,
        checkpoints: adoption(owner.checkpoints).into(),
        logs: adoption(owner.logs).into(),
    }
}

/// An unknown adoption mode is read as `Never`, which touches no other job's files.
#[must_use]
pub fn parse_job_owner(owner: v1::JobOwner) -> JobOwner {
    let adoption = |adoption| match adoption {
        v1::Adoption::Never => Adoption::Never,
        v1::Adoption::Unfinished => Adoption::Unfinished,
        v1::Adoption::Always => Adoption::Always,
    };
    JobOwner {
        token: OwnerToken(owner.token),
        checkpoints: adoption(owner.checkpoints()),
        logs: adoption(owner.logs()),
    }
}

/// Like [`parse_job_owner`], but derives the owner from the spec if an older build sent none.
#[must_use]
pub fn parse_owner_or_derive(
    owner: Option<v1::JobOwner>,
    job: &JobId,
    spec_json: &str,
) -> JobOwner {
    owner.map_or_else(|| JobOwner::from_spec(job, spec_json), parse_job_owner)
}
