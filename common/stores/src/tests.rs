//! Shared helpers for tests against local HTTP servers. No test reads the process environment.

mod buckets;
mod certificates;
mod credentials;
mod hub;
mod parallel_reads;
mod ranges;
mod server;
mod spot;
mod web;

use std::cell::RefCell;
use std::time::Duration;

use crate::{Environment, Remote, RemoteFile, StoreError};

thread_local! {
    /// The waits between attempts, which tests record instead of sleeping.
    pub(crate) static DELAYS: RefCell<Vec<Duration>> = const { RefCell::new(Vec::new()) };
}

/// An environment with only these variables. Metadata services are disabled unless overridden.
fn environment(variables: &[(&str, &str)]) -> Environment {
    let metadata_disabled = [
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("NO_GCE_CHECK", "true"),
    ];
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    Environment::from_variables(metadata_disabled.iter().map(owned))
        .overridden_by(variables.iter().map(owned))
}

fn open(address: &str, variables: &[(&str, &str)]) -> Remote {
    Remote::new(address, false, &environment(variables)).unwrap()
}

/// A file with unknown size and version, as listed in a manifest.
fn file_named(name: &str) -> RemoteFile {
    RemoteFile {
        name: name.to_owned(),
        bytes: None,
        version: None,
    }
}

fn read(remote: &Remote, file: &RemoteFile, offset: u64) -> Result<String, StoreError> {
    let mut bytes = Vec::new();
    remote.read(file, offset, &mut bytes)?;
    Ok(String::from_utf8(bytes).unwrap())
}

#[track_caller]
fn assert_contains(error: &impl ToString, expected: &str) {
    let message = error.to_string();
    assert!(message.contains(expected), "{message}");
}
