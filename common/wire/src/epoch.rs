//! Sends the *cluster epoch* to agents and workers as gRPC metadata. The epoch increases when a
//! cluster is recovered after losing its coordinators, so that the recovered cluster can be told
//! from the older ones that it replaces.

use convoy_common::ids::ClusterEpoch;
use tonic::metadata::MetadataMap;

/// The metadata key. It is set on every response to a request that opens an agent's or worker's
/// session.
const EPOCH_KEY: &str = "convoy-epoch";

/// Adds `epoch` to the metadata of a response or status.
pub fn insert(metadata: &mut MetadataMap, epoch: ClusterEpoch) {
    metadata.insert(EPOCH_KEY, epoch.0.into());
}

/// Reads the epoch from the metadata. Defaults to 0.
#[must_use]
pub fn parse(metadata: &MetadataMap) -> ClusterEpoch {
    let text = metadata
        .get(EPOCH_KEY)
        .and_then(|value| value.to_str().ok());
    ClusterEpoch(text.and_then(|text| text.parse().ok()).unwrap_or(0))
}
