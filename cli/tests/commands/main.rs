//! The built binary, as a person at a terminal meets it: what it prints, where, and with which exit code.

mod chaos;
mod checkpoint;
mod cluster;
mod content;
mod fixture;
mod images;
mod job_spec_page;
mod jobs;
mod refusals;
mod removal;
mod spec;
mod top;
mod ways_in;
