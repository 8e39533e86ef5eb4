//! Protobuf conversions for `JobOwner`, which identifies the folders that a job may write to. Its
//! *adoption* modes say whether the job may take over an existing folder that has no recorded
//! owner.

use convoy_common::owner::{Adoption, JobOwner, OwnerToken};
use convoy_proto::v1;

use crate::MalformedMessage;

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
///
/// # Errors
/// If the message has no owner.
pub fn parse_job_owner(owner: Option<v1::JobOwner>) -> Result<JobOwner, MalformedMessage> {
    let owner = owner.ok_or_else(|| MalformedMessage::missing("owner"))?;
    let adoption = |adoption| match adoption {
        v1::Adoption::Never => Adoption::Never,
        v1::Adoption::Unfinished => Adoption::Unfinished,
        v1::Adoption::Always => Adoption::Always,
    };
    Ok(JobOwner {
        token: OwnerToken(owner.token),
        checkpoints: adoption(owner.checkpoints()),
        logs: adoption(owner.logs()),
    })
}
