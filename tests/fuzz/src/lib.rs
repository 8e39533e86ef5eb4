//! Everything that parses bytes from outside, as functions of bytes that panic where a parser breaks a promise.
//!
//! [`TARGETS`] names them all, each with its promise and with inputs to begin with. Tests replay these, what once went wrong
//! (`findings`), and mutations of both; `cargo xtask fuzz` hands the same functions to libFuzzer.
//!
//! **Invariant:** no target ever panics, hangs, or takes memory for a length that its bytes merely claim. What they do follows
//! from the bytes alone.

mod access;
mod annotations;
mod backups;
mod checkpoints;
mod datasets;
mod directives;
mod documents;
mod images;
mod inputs;
mod journal;
pub mod mutation;
mod networks;
#[path = "../../../worker/data/src/images/tests/layouts/parquet_writer.rs"]
mod parquet_writer;
mod replicas;
mod ring;
mod script;
mod sessions;
mod state;
mod stores;
mod words;

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

/// Counts what a target takes.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Taken by one input, given back or not. Inputs have a few kilobytes; what takes more believed a number in them.
const MOST_ALLOCATED_BYTES: usize = 64 << 20;
/// Of an image. A few kilobytes can hold a blank page of any size, so memory is bounded by the limit on pixels, which is lowered to this.
const MAX_PIXELS: u64 = 1 << 19;

/// A parser of bytes from outside.
pub struct Target {
    /// As commands and folders have it.
    pub name: &'static str,
    /// Where the bytes come from, and what must be true of them whatever they are.
    pub promise: &'static str,
    check: fn(&[u8]),
    seeds: fn() -> Vec<Vec<u8>>,
}

impl Target {
    /// Parses `bytes`.
    ///
    /// # Panics
    /// If the promise is broken, or if more memory is taken than any input is worth.
    pub fn run(&self, bytes: &[u8]) {
        convoy_data::lower_pixel_limit(MAX_PIXELS);
        let region = Region::new(ALLOCATOR);
        (self.check)(bytes);
        let taken = region.change().bytes_allocated;
        assert!(
            taken <= MOST_ALLOCATED_BYTES,
            "{taken} bytes of memory were taken for an input of {} bytes",
            bytes.len()
        );
    }

    /// Right inputs, and such as are wrong in a way worth beginning with.
    #[must_use]
    pub fn seeds(&self) -> Vec<Vec<u8>> {
        (self.seeds)()
    }
}

/// The target of this name.
#[must_use]
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

const fn target_of(
    name: &'static str,
    promise: &'static str,
    check: fn(&[u8]),
    seeds: fn() -> Vec<Vec<u8>>,
) -> Target {
    Target {
        name,
        promise,
        check,
        seeds,
    }
}

/// All of them.
pub const TARGETS: [Target; 40] = [
    target_of(
        "backup",
        "an operator's file; a state that is read can be recovered, and then has one form",
        backups::backup,
        backups::backups,
    ),
    target_of(
        "job-spec-toml",
        "a user's file; what is read is the same when it is written and read again, as TOML and as JSON",
        documents::job_spec_toml,
        documents::job_specs_toml,
    ),
    target_of(
        "job-spec-json",
        "a submitted spec; what is read is the same when it is written and read again",
        documents::job_spec_json,
        documents::job_specs_json,
    ),
    target_of(
        "file-list",
        "an upload, or another node; what is read can be searched",
        inputs::file_list,
        inputs::file_lists,
    ),
    target_of(
        "file-batch",
        "the same; no object is stored whose content is not as listed",
        inputs::file_batch,
        inputs::file_batches,
    ),
    target_of(
        "agent-config",
        "an operator's file; what is read is the same when it is written and read again",
        documents::agent_config,
        documents::agent_configs,
    ),
    target_of(
        "coordinator-config",
        "an operator's file; what is read is the same when it is written and read again",
        documents::coordinator_config,
        documents::coordinator_configs,
    ),
    target_of(
        "client-config",
        "a person's file; what is read is the same when it is written and read again",
        documents::client_config,
        documents::client_configs,
    ),
    target_of(
        "scenario",
        "a user's file; what is read is the same when it is written and read again, and agents accept how long its faults last",
        documents::scenario,
        documents::scenarios,
    ),
    target_of(
        "stores",
        "an address, or an answer of a bucket or web server; no name leads out of its folder, and no query is shown",
        stores::answer,
        stores::answers,
    ),
    target_of(
        "words",
        "addresses and ids; each is shown as what reads as the same",
        words::words,
        words::examples,
    ),
    target_of(
        "redirect",
        "metadata of a refused call; the leader that is read is the one that would be written",
        words::redirect,
        words::redirects,
    ),
    target_of(
        "relay-opening",
        "the first line to an agent's relay; what is read is written as one line, short enough for it, that reads as the same",
        words::opening,
        words::openings,
    ),
    target_of(
        "cluster-key",
        "an operator's file; the same key in digits is the same key",
        access::cluster_key,
        access::cluster_keys,
    ),
    target_of(
        "call-proof",
        "metadata of calls and answers; without the key nobody is let in or believed",
        access::call_proof,
        access::call_proofs,
    ),
    target_of(
        "token",
        "what browsers and scripts show; a token for looking allows no more and no longer, however it is changed",
        access::token,
        access::token_examples,
    ),
    target_of(
        "credentials",
        "the tokens of users and hosts, and a certificate authority in PEM",
        access::credentials,
        access::credentials_examples,
    ),
    target_of(
        "command",
        "entries of the log; what is read has one form, and applying it ends with an answer",
        state::command,
        state::commands,
    ),
    target_of(
        "answer",
        "what became of a command; what is read has one form",
        state::answer,
        state::answers,
    ),
    target_of(
        "state",
        "the payload of a snapshot; what is read has one form",
        state::state,
        state::states,
    ),
    target_of(
        "log-segment",
        "a file of the log; it is refused, or what it holds fits together, is found again, and can be written on",
        journal::segment,
        journal::segments,
    ),
    target_of(
        "log-damage",
        "a log with one damaged place; it is refused, or a prefix is recovered",
        journal::damage,
        journal::damages,
    ),
    target_of(
        "snapshot-file",
        "a file of a snapshot; it is refused, or gives as many bytes as it says",
        journal::snapshot,
        journal::snapshots,
    ),
    target_of(
        "raft-messages",
        "what other coordinators send; a replica refuses it, goes on or says why it can't, and forgets nothing that was committed",
        replicas::messages,
        replicas::conversations,
    ),
    target_of(
        "births-file",
        "the folders that a replica knows; the file is refused, or the replica starts",
        replicas::births,
        replicas::births_files,
    ),
    target_of(
        "sessions",
        "what agents and workers report; the leader goes on, and all that it puts into the log can be read",
        sessions::reports,
        sessions::stories,
    ),
    target_of(
        "worker-directives",
        "what a coordinator asks of a worker; it is refused, or all who hand the state over or take it are in the group",
        directives::to_worker,
        directives::examples,
    ),
    target_of(
        "ring",
        "what a neighbour in the ring says; what is read is written as it is read",
        ring::said,
        ring::examples,
    ),
    target_of(
        "idx",
        "images and labels, also as .gz; every sample of what is opened is whole and has a class",
        datasets::idx,
        datasets::idx_files,
    ),
    target_of(
        "image",
        "a photograph, or whatever has its name; a sample that is read is whole, and what is wrong with another one is told",
        images::image,
        images::images,
    ),
    target_of(
        "image-manifest",
        "a table of images and their classes; every sample that it lists has one",
        images::manifest,
        images::manifests,
    ),
    target_of(
        "annotation",
        "a mask, or boxes of VOC, COCO or YOLO; samples have the declared sizes, or the file is named",
        annotations::annotation,
        annotations::annotations,
    ),
    target_of(
        "archive",
        "a user's zip or tar archive; it is read as a folder, or refused with its name",
        annotations::archive,
        annotations::archives,
    ),
    target_of(
        "image-archive",
        "a tar archive of images; every sample that is found has a class, and what is wrong is told",
        images::archive,
        images::archives,
    ),
    target_of(
        "image-table",
        "a Parquet file, with images in it or beside it; every sample that is found has a class, and what is wrong is told",
        images::table,
        images::tables,
    ),
    target_of(
        "shard-names",
        "the names of shards, and the list beside them",
        images::shard_names,
        images::shard_lists,
    ),
    target_of(
        "cifar",
        "files of CIFAR-10 and CIFAR-100; every sample of what is opened is whole and has a class",
        datasets::cifar,
        datasets::cifar_files,
    ),
    target_of(
        "manifest",
        "manifests of checkpoints; what is read is the same when it is written and read again, and names files of its own folder",
        checkpoints::manifest,
        checkpoints::manifests,
    ),
    target_of(
        "safetensors",
        "slices of checkpoints, and weights from elsewhere; every tensor of what is opened is whole",
        checkpoints::safetensors,
        checkpoints::safetensors_files,
    ),
    target_of(
        "network",
        "what stands in a user's network file; what is read refers to nothing that is not there",
        networks::network,
        networks::descriptions,
    ),
];
