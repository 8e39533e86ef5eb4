//! How a coordinator names the epoch of its cluster to agents and workers.

use convoy_common::ids::ClusterEpoch;
use tonic::metadata::MetadataMap;

/// Metadata of every answer to the opening of a session.
const EPOCH: &str = "convoy-epoch";

/// Names `epoch` in the metadata of a response or a status.
pub fn insert(metadata: &mut MetadataMap, epoch: ClusterEpoch) {
    metadata.insert(EPOCH, epoch.0.into());
}

/// The epoch that the metadata name. Older builds name none, and have the first.
#[must_use]
pub fn parse(metadata: &MetadataMap) -> ClusterEpoch {
    let text = metadata.get(EPOCH).and_then(|value| value.to_str().ok());
    ClusterEpoch(text.and_then(|text| text.parse().ok()).unwrap_or(0))
}
