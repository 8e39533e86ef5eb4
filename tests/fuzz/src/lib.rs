//! Fuzz targets for every parser of untrusted input. A target takes bytes and panics if its parser
//! violates the expected property.
//!
//! [`TARGETS`] lists them with their properties and seed inputs. The tests replay the seeds, past
//! failures (`findings`), and mutations of both. `cargo xtask fuzz` runs the same targets under
//! libFuzzer.
//!
//! **Invariant:** no input makes a target panic, hang, or allocate memory based on an unchecked
//! length field. Targets are deterministic.

mod access;
mod annotations;
mod backups;
mod checkpoints;
mod datasets;
mod directives;
mod documents;
mod identifiers;
mod images;
mod inputs;
mod journal;
mod loss_files;
pub mod mutation;
mod networks;
mod output_files;
mod packages;
#[expect(dead_code, reason = "the seeds name their codecs")]
#[path = "../../../cli/datasets/src/tests/layouts/parquet_writer.rs"]
mod parquet_writer;
mod profiles;
mod raw;
mod replicas;
mod ring;
mod script;
mod sessions;
mod stacks;
mod state;
mod stores;
mod users;

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

/// Counts the bytes that a target allocates.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Limit on all allocations for one input, freed or not. Inputs are a few kilobytes, so a parser
/// that exceeds this has trusted a length field.
const MAX_ALLOCATED_BYTES: usize = 64 << 20;
/// A lowered limit on pixels per image. A few kilobytes can encode a blank image of any size, so
/// only this limit bounds memory.
const MAX_PIXELS: u64 = 1 << 19;

/// A fuzz target for one parser.
pub struct Target {
    /// The name used on the command line and for folders.
    pub name: &'static str,
    /// Where the input comes from, and what must hold for every input.
    pub property: &'static str,
    check: fn(&[u8]),
    seeds: fn() -> Vec<Vec<u8>>,
}

impl Target {
    /// Runs the parser on `bytes` and checks its property.
    ///
    /// # Panics
    /// If the property is violated, or the target allocates too much memory.
    pub fn run(&self, bytes: &[u8]) {
        convoy_data::lower_pixel_limit(MAX_PIXELS);
        let region = Region::new(ALLOCATOR);
        (self.check)(bytes);
        let allocated_bytes = region.change().bytes_allocated;
        assert!(
            allocated_bytes <= MAX_ALLOCATED_BYTES,
            "{allocated_bytes} bytes of memory were taken for an input of {} bytes",
            bytes.len()
        );
    }

    /// The initial corpus: valid inputs, and interesting invalid ones.
    #[must_use]
    pub fn seeds(&self) -> Vec<Vec<u8>> {
        (self.seeds)()
    }
}

/// Looks up a target by name.
#[must_use]
pub fn find_target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

const fn new_target(
    name: &'static str,
    property: &'static str,
    check: fn(&[u8]),
    seeds: fn() -> Vec<Vec<u8>>,
) -> Target {
    Target {
        name,
        property,
        check,
        seeds,
    }
}

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    new_target(
        "backup",
        "an operator's file; a state that is read can be recovered, and then has one form",
        backups::fuzz_backup,
        backups::backup_seeds,
    ),
    new_target(
        "job-spec-toml",
        "a user's file; what is read is the same when it is written and read again, as TOML and as JSON",
        documents::fuzz_job_spec_toml,
        documents::job_spec_toml_seeds,
    ),
    new_target(
        "job-spec-json",
        "a submitted spec; what is read is the same when it is written and read again",
        documents::fuzz_job_spec_json,
        documents::job_spec_json_seeds,
    ),
    new_target(
        "file-list",
        "an upload, or another node; what is read can be searched",
        inputs::fuzz_file_list,
        inputs::file_list_seeds,
    ),
    new_target(
        "file-batch",
        "the same; no object is stored whose content is not as listed",
        inputs::fuzz_file_batch,
        inputs::file_batch_seeds,
    ),
    new_target(
        "agent-config",
        "an operator's file; what is read is the same when it is written and read again",
        documents::fuzz_agent_config,
        documents::agent_config_seeds,
    ),
    new_target(
        "coordinator-config",
        "an operator's file; what is read is the same when it is written and read again",
        documents::fuzz_coordinator_config,
        documents::coordinator_config_seeds,
    ),
    new_target(
        "client-config",
        "a person's file; what is read is the same when it is written and read again",
        documents::fuzz_client_config,
        documents::client_config_seeds,
    ),
    new_target(
        "scenario",
        "a user's file; what is read is the same when it is written and read again, and agents accept how long its faults last",
        documents::fuzz_scenario,
        documents::scenario_seeds,
    ),
    new_target(
        "baseline",
        "a user's file; what is read is the same when it is written and read again, and its speed is positive",
        documents::fuzz_baseline,
        documents::baseline_seeds,
    ),
    new_target(
        "stores",
        "an address, or an answer of a bucket or web server; no name leads out of its folder, and no query is shown",
        stores::fuzz_response,
        stores::response_seeds,
    ),
    new_target(
        "hub-listing",
        "a page of a dataset's files on the Hub; no name leads out of its folder",
        stores::fuzz_hub_listing,
        stores::hub_listing_seeds,
    ),
    new_target(
        "shard-index",
        "the index of a streamed shard; its images are in order and within the shard",
        stores::fuzz_shard_index,
        stores::shard_index_seeds,
    ),
    new_target(
        "raw-tar",
        "a shard of raw samples; its blocks have the samples that its scan has counted",
        raw::fuzz_tar,
        raw::tar_seeds,
    ),
    new_target(
        "raw-parquet",
        "the same; each row becomes a dict",
        raw::fuzz_parquet,
        images::parquet_seeds,
    ),
    new_target(
        "raw-index",
        "the index file of such a shard; it hides no sample",
        raw::fuzz_index,
        raw::index_seeds,
    ),
    new_target(
        "words",
        "addresses and ids; each is shown as what reads as the same",
        identifiers::fuzz_identifiers,
        identifiers::identifier_seeds,
    ),
    new_target(
        "redirect",
        "metadata of a refused call; the leader that is read is the one that would be written",
        identifiers::fuzz_redirect,
        identifiers::redirect_seeds,
    ),
    new_target(
        "relay-opening",
        "the first line to an agent's relay, or a fault from it; what is read is written as one line, short enough for it, that reads as the same",
        identifiers::fuzz_opening,
        identifiers::opening_seeds,
    ),
    new_target(
        "cluster-key",
        "an operator's file; the same key in digits is the same key",
        access::fuzz_cluster_key,
        access::cluster_key_seeds,
    ),
    new_target(
        "call-proof",
        "metadata of calls and answers; without the key nobody is let in or believed",
        access::fuzz_call_proof,
        access::call_proof_seeds,
    ),
    new_target(
        "token",
        "what browsers and scripts show; a token for looking allows no more and no longer, however it is changed",
        access::fuzz_token,
        access::token_seeds,
    ),
    new_target(
        "credentials",
        "the tokens of users and hosts, and a certificate authority in PEM",
        access::fuzz_credentials,
        access::credentials_seeds,
    ),
    new_target(
        "socket-owner",
        "what the kernel says about sockets and users; a closed socket has no owner",
        users::fuzz_socket_owner,
        users::socket_owner_seeds,
    ),
    new_target(
        "terminal",
        "a job's output; only text and colours are shown, however it is cut into writes",
        users::fuzz_terminal,
        users::terminal_seeds,
    ),
    new_target(
        "code-folder",
        "files beside a script; the script is code, and no file with a secret of the job is",
        users::fuzz_code_folder,
        users::code_folder_seeds,
    ),
    new_target(
        "command",
        "entries of the log; what is read has one form, and applying it ends with an answer",
        state::fuzz_command,
        state::command_seeds,
    ),
    new_target(
        "answer",
        "what became of a command; what is read has one form",
        state::fuzz_response,
        state::response_seeds,
    ),
    new_target(
        "state",
        "the payload of a snapshot; what is read has one form",
        state::fuzz_snapshot,
        state::snapshot_seeds,
    ),
    new_target(
        "log-segment",
        "a file of the log; it is refused, or what it holds fits together, is found again, and can be written on",
        journal::fuzz_segment,
        journal::segment_seeds,
    ),
    new_target(
        "log-damage",
        "a log with one damaged place; it is refused, or a prefix is recovered",
        journal::fuzz_corruption,
        journal::corruption_seeds,
    ),
    new_target(
        "snapshot-file",
        "a file of a snapshot; it is refused, or gives as many bytes as it says",
        journal::fuzz_snapshot,
        journal::snapshot_seeds,
    ),
    new_target(
        "raft-messages",
        "what other coordinators send; a replica refuses it, goes on or says why it can't, and forgets nothing that was committed",
        replicas::fuzz_messages,
        replicas::message_seeds,
    ),
    new_target(
        "births-file",
        "the folders that a replica knows; the file is refused, or the replica starts",
        replicas::fuzz_storage_ids,
        replicas::storage_id_seeds,
    ),
    new_target(
        "sessions",
        "what agents and workers report; the leader goes on, and all that it puts into the log can be read",
        sessions::fuzz_reports,
        sessions::report_seeds,
    ),
    new_target(
        "worker-directives",
        "what a coordinator asks of a worker; it is refused, or all who hand the state over or take it are in the group",
        directives::fuzz_worker_directive,
        directives::worker_directive_seeds,
    ),
    new_target(
        "ring",
        "what a neighbour in the ring says; what is read is written as it is read",
        ring::fuzz_frame,
        ring::frame_seeds,
    ),
    new_target(
        "idx",
        "images and labels, also as .gz; every sample of what is opened is whole and has a class",
        datasets::fuzz_idx,
        datasets::idx_seeds,
    ),
    new_target(
        "image",
        "a photograph, or whatever has its name; a sample that is read is whole, and what is wrong with another one is told",
        images::fuzz_image,
        images::image_seeds,
    ),
    new_target(
        "image-manifest",
        "a table of images and their classes; every sample that it lists has one",
        images::fuzz_manifest,
        images::manifest_seeds,
    ),
    new_target(
        "annotation",
        "a mask, or boxes of VOC, COCO or YOLO; samples have the declared sizes, or the file is named",
        annotations::fuzz_annotation,
        annotations::annotation_seeds,
    ),
    new_target(
        "archive",
        "a user's zip or tar archive; it is read as a folder, or refused with its name",
        annotations::fuzz_archive,
        annotations::archive_seeds,
    ),
    new_target(
        "image-archive",
        "a tar archive of images; every sample that is found has a class, and what is wrong is told",
        images::fuzz_archive,
        images::archive_seeds,
    ),
    new_target(
        "image-table",
        "a Parquet file, with images in it or beside it; every sample that is found has a class, and what is wrong is told",
        images::fuzz_parquet,
        images::parquet_seeds,
    ),
    new_target(
        "partitions",
        "the folder names of a partitioned Parquet table; it is read, or what is wrong is told",
        images::fuzz_partitions,
        images::partition_seeds,
    ),
    new_target(
        "shard-names",
        "the names of shards, and the list beside them",
        images::fuzz_shard_names,
        images::shard_name_seeds,
    ),
    new_target(
        "cifar",
        "files of CIFAR-10 and CIFAR-100; every sample of what is opened is whole and has a class",
        datasets::fuzz_cifar,
        datasets::cifar_seeds,
    ),
    new_target(
        "manifest",
        "manifests of checkpoints; what is read is the same when it is written and read again, and names files of its own folder",
        checkpoints::fuzz_manifest,
        checkpoints::manifest_seeds,
    ),
    new_target(
        "safetensors",
        "slices of checkpoints, and weights from elsewhere; every tensor of what is opened is whole",
        checkpoints::fuzz_safetensors,
        checkpoints::safetensors_seeds,
    ),
    new_target(
        "stacks",
        "what Python prints of a script's stacks; whatever it is, the report fits into a heartbeat",
        stacks::fuzz_stacks,
        stacks::stack_seeds,
    ),
    new_target(
        "watch",
        "what the observer in a watched command reports; its stacks fit into a heartbeat",
        stacks::fuzz_process_report,
        stacks::process_report_seeds,
    ),
    new_target(
        "profiler-trace",
        "what PyTorch's profiler exports; the costs of its operators are finite",
        profiles::fuzz_trace,
        profiles::trace_seeds,
    ),
    new_target(
        "recording",
        "a worker's part of a profile; whatever it is, what is kept fits into a message",
        profiles::fuzz_recording,
        profiles::recording_seeds,
    ),
    new_target(
        "network",
        "what stands in a user's network file; what is read refers to nothing that is not there",
        networks::fuzz_network,
        networks::network_seeds,
    ),
    new_target(
        "loss-file",
        "what workers record of their steps; a truncated file has the first records of the whole",
        loss_files::fuzz_loss_file,
        loss_files::loss_file_seeds,
    ),
    new_target(
        "output-file",
        "the path or content of a script's file; the name of an image is short and printable",
        output_files::fuzz_output_file,
        output_files::output_file_seeds,
    ),
    new_target(
        "package-lock",
        "the lock file among a job's code; what is accepted can be written for uv",
        packages::fuzz_lock,
        packages::lock_seeds,
    ),
];
