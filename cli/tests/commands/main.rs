//! End-to-end tests of the `convoy` binary: its standard output, standard error and exit codes.

mod access;
mod chaos;
mod checkpoint;
mod cluster;
mod commands_page;
mod content;
mod errors_page;
mod fixture;
mod generated_page;
mod images;
mod job_spec_page;
mod jobs;
mod preflight;
mod removal;
mod script;
mod spec;
mod streaming;
mod top;
