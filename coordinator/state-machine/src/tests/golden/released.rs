//! Freezes the released cluster versions. The files in `golden/released` list their commands,
//! fields and events, and writing the other golden files leaves them alone.
//!
//! To release a version, raise [`LAST_RELEASED`] and run these tests with `CONVOY_GOLDEN=release`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use convoy_common::exit::MemoryLimit;

use super::stored_names::stored_names;
use super::{command_samples, variant_name};
use crate::event::{Event, EventKind, EventSubject, Fact};
use crate::job::JobRecord;
use crate::version::ClusterVersion;
use crate::{Cluster, CommandResult, Envelope};

const LAST_RELEASED: ClusterVersion = ClusterVersion(8);

/// Released fields that nothing uses any more. They are ignored where they are stored.
const DROPPED_FIELDS: [&str; 3] = [
    "NodeOffer.accepts_large_messages",
    "NodeOffer.detects_hangs",
    "NodeOffer.newest_edition",
];

/// Reads the lines of a file in `golden/released`. For a release, writes `current` to it first.
#[expect(
    clippy::disallowed_methods,
    reason = "golden files lie beside the source"
)]
fn released_lines(file: &str, current: &BTreeSet<String>) -> BTreeSet<String> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("golden/released");
    let path = folder.join(file);
    if std::env::var("CONVOY_GOLDEN").is_ok_and(|mode| mode == "release") {
        let text = String::from_iter(current.iter().flat_map(|line| [line.as_str(), "\n"]));
        std::fs::write(&path, text).unwrap();
    }
    let text = std::fs::read_to_string(&path).unwrap();
    text.lines().map(str::to_owned).collect()
}

fn assert_nothing_added(released: &BTreeSet<String>, current: &BTreeSet<String>) {
    let added = Vec::from_iter(current.difference(released));
    assert!(
        added.is_empty(),
        "cluster version {LAST_RELEASED} is released, and its coordinators don't know {added:?}: \
         declare a feature of version {} in features.rs, raise ClusterVersion::NEWEST, and gate \
         the addition on that feature",
        LAST_RELEASED.0 + 1
    );
}

fn assert_nothing_removed(released: &BTreeSet<String>, current: &BTreeSet<String>) {
    let removed = Vec::from_iter(released.difference(current));
    assert!(
        removed.is_empty(),
        "released cluster versions have {removed:?}, and this build doesn't: undo the change, or \
         keep the old name with #[serde(rename)]"
    );
}

/// An event has a flattened field, so serde doesn't list its fields. Its `Debug` output does.
fn event_fields() -> BTreeSet<String> {
    let subject = EventSubject::default();
    let event = Event::from_text(0, EventKind::CheckpointSaved, String::new(), subject);
    let text = format!("{event:#?}");
    let lines = text.lines().filter_map(|line| line.strip_prefix("    "));
    let own_lines = lines.filter(|line| !line.starts_with(' '));
    let fields = own_lines.filter_map(|line| line.split_once(':'));
    fields.map(|(name, _)| format!("Event.{name}")).collect()
}

#[test]
fn new_field_or_variant_needs_a_new_cluster_version() {
    let names = [
        stored_names::<Envelope>(),
        stored_names::<CommandResult>(),
        stored_names::<Cluster>(),
        stored_names::<JobRecord>(),
        // The search does not reach the following from the types above.
        event_fields(),
        stored_names::<Fact>(),
        stored_names::<EventSubject>(),
        stored_names::<MemoryLimit>(),
    ];
    let current = BTreeSet::from_iter(names.into_iter().flatten());
    let mut released = released_lines("names.txt", &current);
    released.retain(|name| !DROPPED_FIELDS.contains(&name.as_str()));
    assert_nothing_removed(&released, &current);
    if ClusterVersion::NEWEST == LAST_RELEASED {
        assert_nothing_added(&released, &current);
    }
}

/// Every command has a sample, so this also holds once a newer version exists.
#[test]
fn released_cluster_versions_accept_the_same_commands() {
    let mut samples = command_samples();
    samples.retain(|command| command.since() <= LAST_RELEASED);
    let lines = samples
        .iter()
        .map(|command| format!("{} from version {}", variant_name(command), command.since()));
    let current = BTreeSet::from_iter(lines);
    let released = released_lines("commands.txt", &current);
    assert_nothing_removed(&released, &current);
    assert_nothing_added(&released, &current);
}
