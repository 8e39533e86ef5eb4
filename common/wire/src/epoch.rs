//! Sends the cluster epoch to agents and workers as gRPC metadata. The epoch orders a recovered
//! cluster after the clusters that it replaces.

use convoy_common::ids::ClusterEpoch;
use tonic::metadata::MetadataMap;

/// Set on every response to a request that opens a session.
const EPOCH_KEY: &str = "convoy-epoch";

/// Adds `epoch` to the metadata of a response or status.
pub fn insert(metadata: &mut MetadataMap, epoch: ClusterEpoch) {
    metadata.insert(EPOCH_KEY, epoch.0.into());
}

/// Defaults to epoch 0, because older builds send none.
#[must_use]
pub fn parse(metadata: &MetadataMap) -> ClusterEpoch {
    let text = metadata
        .get(EPOCH_KEY)
        .and_then(|value| value.to_str().ok());
    ClusterEpoch(text.and_then(|text| text.parse().ok()).unwrap_or(0))
}
