//! Conversions for profiles of running jobs.

use std::collections::BTreeSet;

use convoy_common::ids::WorkerId;
use convoy_common::profile::{DEFAULT_STEPS, MAX_STEPS, MAX_WORKERS};
use convoy_proto::v1;
use prost::Message;
use tonic::Status;

use super::job_id;
use crate::leader::{Profile, ProfileRequest, ProfiledWorker, RecordingState, WireRecording};

pub(in crate::api) fn profile_request(
    request: v1::StartProfileRequest,
) -> Result<ProfileRequest, Status> {
    let workers = BTreeSet::from_iter(request.workers.into_iter().map(WorkerId));
    if workers.len() > MAX_WORKERS {
        return Err(Status::invalid_argument(format!(
            "a profile can have at most {MAX_WORKERS} workers, not {}",
            workers.len()
        )));
    }
    let steps = match request.steps {
        0 => DEFAULT_STEPS,
        steps @ ..=MAX_STEPS => steps,
        steps => {
            let reason = format!("a profile can have at most {MAX_STEPS} steps, not {steps}");
            return Err(Status::invalid_argument(reason));
        }
    };
    Ok(ProfileRequest {
        job: job_id(&request.job_id)?,
        workers,
        steps,
    })
}

pub(super) fn recording(mut recording: v1::Recording) -> WireRecording {
    convoy_wire::profile::limit(&mut recording);
    let timeline = recording.timeline.take().unwrap_or_default();
    WireRecording {
        profile: recording.profile,
        summary: recording.encode_to_vec(),
        timeline: timeline.encode_to_vec(),
    }
}

/// `has_timeline` selects the workers whose timelines are included.
pub(in crate::api) fn profile(profile: Profile, has_timeline: impl Fn(u32) -> bool) -> v1::Profile {
    let convert = |profiled: ProfiledWorker| {
        let WorkerId(worker) = profiled.worker.worker;
        let mut wire = v1::ProfiledWorker {
            worker,
            node_id: profiled.node.to_string(),
            ..Default::default()
        };
        match profiled.state {
            RecordingState::Requested(_) => {}
            RecordingState::Failed(reason) => wire.failure = Some(reason),
            RecordingState::Received(encoded) => {
                wire.recording = Some(decode(&encoded, has_timeline(worker)));
            }
        }
        wire
    };
    v1::Profile {
        started_unix_ms: profile.started_unix_ms,
        workers: profile.workers.into_iter().map(convert).collect(),
    }
}

/// The inverse of [`recording`], so decoding can't fail.
fn decode(encoded: &WireRecording, with_timeline: bool) -> v1::Recording {
    let mut recording = v1::Recording::decode(encoded.summary.as_slice()).unwrap_or_default();
    if with_timeline {
        recording.timeline = v1::Timeline::decode(encoded.timeline.as_slice()).ok();
    }
    recording
}
