//! Tells the other nodes of a run that a spot notice has paused the job. The job gets an annotation
//! with the launch's id, so that a later launch does not mistake it for its own.

use convoy_common::config::SpotCloud;
use convoy_common::ids::JobId;
use convoy_proto::v1;

use crate::allocation::AllocationNode;

const ANNOTATION: &str = "spot-notice";

/// Call before pausing the job.
pub(super) async fn announce(node: &AllocationNode, job: &JobId) {
    let value = format!("{} {}", node.launch_id(), node.name());
    // If this fails, the job is saved all the same.
    let _ = node.jobs().annotate(job, ANNOTATION, Some(&value)).await;
}

/// Names the node whose notice has paused the job in this launch, if there is one.
pub(super) fn describe(node: &AllocationNode, view: &v1::JobView) -> Option<String> {
    let (launch, name) = view.annotations.get(ANNOTATION)?.split_once(' ')?;
    let notice = SpotCloud::NOTICE;
    (launch == node.launch_id()).then(|| format!("stopped by node {name}: {notice}"))
}
