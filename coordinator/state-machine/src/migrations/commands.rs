//! Makes a command of an old journal what it was to the release that committed it.

use convoy_common::goodput::Waits;

use super::typed_fields;
use crate::command::Command;
use crate::node::NodeOffer;
use crate::records::Progress;
use crate::rejection::Rejection;
use crate::version::ClusterVersion;

/// Rejects a command that is newer than `version`, and drops the fields that `version` did not
/// store.
pub(crate) fn migrate(command: &mut Command, version: ClusterVersion) -> Result<(), Rejection> {
    let (needed, committed) = (command.since(), version);
    if needed > committed {
        return Err(Rejection::ClusterVersionNeeded { needed, committed });
    }
    if let Command::RegisterNode { offer, .. } = command {
        migrate_offer(offer, version);
    }
    if let Command::RecordProgress { progress, .. } = command {
        migrate_progress(progress, version);
    }
    if let Command::SubmitJob { spec, .. } = command
        && let Some(record) = &mut spec.continues
    {
        if version < ClusterVersion::INHERITED_INPUTS {
            record.inputs.clear();
        }
        // An earlier release may have written the record.
        if version >= ClusterVersion::TYPED_FIELDS {
            typed_fields::mark_recoveries(&mut record.generations);
        }
    }
    Ok(())
}

fn migrate_offer(offer: &mut NodeOffer, version: ClusterVersion) {
    if version < ClusterVersion::OFFER_UPDATES {
        offer.copies_address.clear();
        offer.withheld = None;
    }
}

fn migrate_progress(progress: &mut Progress, version: ClusterVersion) {
    if version < ClusterVersion::GOODPUT {
        progress.time = None;
    }
    if version < ClusterVersion::LOGGED_VALUES {
        progress.values.clear();
    }
    if version < ClusterVersion::LOST_TIME
        && let Some(time) = &mut progress.time
    {
        time.waits = Waits::default();
    }
}
