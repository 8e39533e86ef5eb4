//! Protobuf conversions for lost time.

use std::collections::BTreeMap;

use convoy_common::lost_time::{LostTime, LostTimeCause};

/// The milliseconds of every cause, by its name.
#[must_use]
pub fn lost_time(lost: &LostTime) -> BTreeMap<String, u64> {
    let entries = LostTimeCause::ALL.map(|cause| (cause.name().to_owned(), lost[cause]));
    BTreeMap::from(entries)
}
