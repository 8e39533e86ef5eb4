//! Finds the cause of a step that was skipped because of a NaN or infinity. Such a step leaves the
//! weights unchanged, so each worker can recompute its own data shards (parts of the batch) without
//! the other workers.

use convoy_common::ids::StepIndex;
use convoy_engine::{Engine, EngineError};
use convoy_replay::diagnosis::Diagnosis;
use convoy_replay::inspection::InspectionRequest;
use convoy_step::report::OwnShards;

use super::group::JoinedGroup;
use super::liveness::Liveness;
use super::progress::Progress;
use super::{Event, EventSender};

/// The first skipped steps are always diagnosed. Later ones are diagnosed only when their count is
/// a power of two, which bounds the cost in a job that has diverged but still finds a second cause.
const ALWAYS_EXPLAINED: u64 = 4;

/// Reports why the step that follows `step` completed steps was skipped, if this worker's
/// shards are to blame.
pub(super) fn diagnose(
    engine: &mut dyn Engine,
    step: StepIndex,
    group: &JoinedGroup,
    progress: &Progress,
    liveness: &Liveness,
    sender: &EventSender,
) {
    let (skipped, own) = (progress.skipped, engine.own_shards());
    let is_due = skipped <= ALWAYS_EXPLAINED || skipped.is_power_of_two();
    // Bad gradients count only if the overall loss was finite. If another worker's loss was
    // bad, the loss scale was not lowered, so gradients may overflow here without being the
    // cause.
    let is_to_blame =
        own == OwnShards::BadLoss || (own == OwnShards::BadGradients && progress.loss.is_finite());
    // An engine that can't tell whether its own shards failed must recompute them to find out.
    if !is_due || !(is_to_blame || own == OwnShards::Unknown) {
        return;
    }
    let number = step.next().0;
    let diagnosis = match find_failing_shard(engine, step, group, liveness) {
        Ok(Some(diagnosis)) => diagnosis,
        Ok(None) if is_to_blame => Diagnosis::not_reproduced(number),
        Ok(None) => return,
        // Only warn: the diagnosis may need more memory than a step, and training does not
        // depend on it.
        Err(error) => {
            return tracing::warn!(step = number, %error, "cannot find the cause of the NaN or infinity in this step");
        }
    };
    tracing::warn!("{diagnosis}");
    sender.send(Event::NotFinite(Box::new(diagnosis)));
}

fn find_failing_shard(
    engine: &mut dyn Engine,
    step: StepIndex,
    group: &JoinedGroup,
    liveness: &Liveness,
) -> Result<Option<Diagnosis>, EngineError> {
    for &shard in &group.own_member.shards {
        // Stop early if the group has failed, so that its recovery need not wait for all
        // shards.
        group.ring.check()?;
        let inspection = engine.inspect(InspectionRequest {
            step,
            shard,
            with_pictures: false,
            on_progress: &|| liveness.tick(),
        })?;
        if let Some(diagnosis) = Diagnosis::from_shard(step.next().0, &inspection) {
            return Ok(Some(diagnosis));
        }
    }
    Ok(None)
}
