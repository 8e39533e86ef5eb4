//! Blocking access to files in buckets (`s3://`, `gs://`) and on web servers.
//!
//! Credentials are read from the same sources as in the AWS, Google and Hugging Face tools.
//!
//! **Invariant:** a read delivers the bytes of one version of a file, each once, or fails.
//!
//! **Invariant:** no error or log line contains a query, a password, a token or a signature.

mod address;
mod bucket;
mod cancellation_watch;
mod client;
mod environment;
mod error;
mod hub;
mod injected_outage;
#[cfg(any(test, feature = "mock"))]
pub mod mock;
mod outages;
mod parts;
mod post;
mod proxy;
mod remote;
mod retry;
pub mod spot;
#[cfg(test)]
mod tests;
mod throughput;
mod transfer;
mod upload_body;
mod web;

/// Response parsers, exported for fuzzing.
pub mod parsers {
    pub use crate::bucket::listing::{ErrorBody, ListedObject, Page};
    pub use crate::hub::dataset::TreePage;
    pub use crate::retry::requested_wait;
    pub use crate::spot::is_notice;
    pub use crate::transfer::ResponseHead;
}

pub use address::{file_name, relative_name};
pub use bucket::writer::{BucketWriter, Deletion, UploadOptions};
pub use cancellation_watch::CancellationWatch;
pub use client::crypto_provider;
pub use convoy_common::redaction::redacted;
pub use environment::Environment;
pub use error::StoreError;
pub use hub::{HubClient, HubFileInfo};
pub use injected_outage::InjectedOutage;
pub use outages::{retry_reason, upload_retry_reason};
pub use parts::{Cancellation, MAX_CONNECTIONS};
pub use post::{PostError, post_json};
pub use remote::{Remote, RemoteFile};
pub use retry::activity;
