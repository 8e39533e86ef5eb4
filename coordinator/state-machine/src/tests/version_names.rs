//! Names for whole cluster versions, at which tests run their scenarios. They exist only in tests,
//! so that a gate has to name its feature.

use crate::version::ClusterVersion;

impl ClusterVersion {
    pub(super) const ELASTIC: Self = Self(2);
    pub(super) const OBSERVED: Self = Self(3);
    pub(super) const RESUMABLE: Self = Self(4);
    pub(super) const PORTABLE: Self = Self(5);
    pub(super) const DURABLE: Self = Self(6);
}
