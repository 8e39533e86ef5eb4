//! The output of `convoy --version`: every version number that affects compatibility between
//! builds.

use std::sync::LazyLock;

use convoy_common::digest::NUMERICS_VERSION;
use convoy_coordinator::{ClusterVersion, JOURNAL_VERSION, SNAPSHOT_VERSION};
use convoy_proto::PROTOCOL_VERSION;

/// The first line equals the output of `-V`.
pub(crate) static LONG: LazyLock<String> = LazyLock::new(|| {
    format!(
        "{}\ncommit {}\nprotocol {PROTOCOL_VERSION}, cluster version {}\nnumerics {NUMERICS_VERSION}, libtorch {}\n\
         formats: journal {JOURNAL_VERSION}, snapshot {SNAPSHOT_VERSION}, checkpoint {}, network {}",
        env!("CARGO_PKG_VERSION"),
        env!("CONVOY_COMMIT"),
        ClusterVersion::NEWEST,
        convoy_setup::libtorch::VERSION,
        convoy_checkpoint::FORMAT_VERSION,
        convoy_network::VERSION,
    )
});
