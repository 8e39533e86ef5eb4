//! Creates and deletes objects in a bucket. Large objects are uploaded in parallel parts.
//!
//! **Invariant:** an object counts as created only once the bucket lists it with the right size.
//! The HTTP status proves nothing: S3 sends 200 before it joins the parts, and Google sends 412
//! both for an existing object and for a write that a policy forbids.

#[cfg(test)]
mod tests;

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quick_xml::escape::escape;
use serde::Deserialize;
use ureq::http::{HeaderValue, Method, Response, StatusCode};

use super::listing::ErrorBody;
use super::{Bucket, MAX_ERROR_BYTES, Service};
use crate::address::{relative_name, url_encode, url_encode_path};
use crate::client::{self, header_text, read_body};
use crate::error::AttemptError;
use crate::parts::{self, Cancellation, MAX_CONNECTIONS, OUTAGE_TIME_LIMIT, PART_BYTES};
use crate::retry::{MAX_ATTEMPTS, Retrier};
use crate::transfer::Range;
use crate::upload_body::UploadBody;
use crate::{CancellationWatch, StoreError};

/// The limit of S3 and of Google Cloud Storage.
const MAX_PARTS: u64 = 10_000;
/// How long a request is retried. This is longer than all delays between attempts together, and
/// shorter than one request's timeout, so a store that never responds is reported after two
/// attempts.
const RETRY_TIME_LIMIT: Duration = Duration::from_secs(55);
const DELETE_MARKER: &str = "x-amz-delete-marker";

/// Writes to a folder in a bucket. Requests block, and transient failures are retried.
pub struct BucketWriter {
    bucket: Arc<Bucket>,
    /// Cleared once the store has rejected a conditional write, as Backblaze B2 does.
    supports_conditions: AtomicBool,
}

/// How an object is uploaded.
#[derive(Clone, Debug)]
pub struct UploadOptions {
    /// The maximum number of parts uploaded at once.
    pub connections: usize,
    /// Makes the upload fail at once, unless a connection is silent; see [`BucketWriter::watch`].
    pub cancellation: Cancellation,
}

impl Default for UploadOptions {
    fn default() -> Self {
        Self {
            connections: MAX_CONNECTIONS,
            cancellation: Cancellation::default(),
        }
    }
}

/// What a bucket did with the content of a deleted object.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Deletion {
    /// Nothing in the response indicates that the content is kept.
    Freed,
    /// It remains as a noncurrent version.
    KeptAsVersion,
}

/// How the object that the bucket lists came to exist.
#[derive(Clone, Copy, PartialEq)]
enum WriteOutcome {
    Created,
    /// The object may have existed before. The uploaded parts are then unused, and must be deleted.
    AlreadyExists,
}

#[derive(Clone, Copy)]
struct WriteRequest<'a> {
    method: &'a Method,
    name: &'a str,
    query: &'a str,
    body: &'a [u8],
    is_cancelled: &'a dyn Fn() -> bool,
    /// Whether this uploads one part of a large object. Such a request waits out an outage, because
    /// giving up would discard the other parts.
    is_part: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StartedUpload {
    upload_id: String,
}

impl<'a> WriteRequest<'a> {
    fn new(method: &'a Method, name: &'a str, query: &'a str, body: &'a [u8]) -> Self {
        Self {
            method,
            name,
            query,
            body,
            is_cancelled: &|| false,
            is_part: false,
        }
    }
}

impl BucketWriter {
    pub(crate) fn new(bucket: Arc<Bucket>) -> Self {
        Self {
            bucket,
            supports_conditions: AtomicBool::new(true),
        }
    }

    /// While the result lives, all requests to this bucket fail a few seconds after `cancellation`,
    /// even those that wait for a response. The bucket must then be opened again.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn watch(&self, cancellation: &Cancellation) -> io::Result<CancellationWatch> {
        CancellationWatch::start(self.bucket.client.clone(), cancellation.clone())
    }

    /// Creates an object from the first `bytes` bytes of `source`. It appears whole or not at all.
    /// An existing object of that size is left as it is, unless the store has no conditional
    /// writes. Google Cloud Storage has none for multipart uploads.
    ///
    /// # Errors
    /// If `source` can't be read, the upload is cancelled, or the bucket does not list the object
    /// with this size afterwards.
    pub fn create(
        &self,
        name: &str,
        source: &mut dyn Read,
        bytes: u64,
        options: &UploadOptions,
    ) -> Result<(), StoreError> {
        if bytes <= PART_BYTES {
            let body = self.read_part(name, source, bytes)?;
            let request = WriteRequest {
                is_cancelled: &|| options.cancellation.is_cancelled(),
                ..WriteRequest::new(&Method::PUT, name, "", &body)
            };
            return self.publish(request, bytes).map(drop);
        }
        // A multipart upload has three phases: start it, send the parts, and complete it.
        let started = self.send(WriteRequest::new(&Method::POST, name, "?uploads=", &[]))?;
        let started: StartedUpload = quick_xml::de::from_reader(started.body().as_slice())
            .map_err(|_| {
                let reason = format!(
                    "the server returned {} without an id for the multipart upload",
                    started.status()
                );
                self.error(name, AttemptError::NotStored(reason))
            })?;
        let upload = format!("?uploadId={}", url_encode(&started.upload_id));
        let created = self.send_parts(name, &upload, source, bytes, options);
        if !matches!(created, Ok(WriteOutcome::Created)) {
            // Abort the upload. If that fails too, only a lifecycle rule of the bucket frees the
            // parts.
            let _ = self.attempt(WriteRequest::new(&Method::DELETE, name, &upload, &[]));
        }
        created.map(drop)
    }

    /// # Errors
    /// If the object exists and can't be deleted.
    pub fn delete(&self, name: &str) -> Result<Deletion, StoreError> {
        match self.send(WriteRequest::new(&Method::DELETE, name, "", &[])) {
            // Check the delete marker, not the version id, which R2 sends without versioning.
            Ok(response) if header_text(response.headers(), DELETE_MARKER) == Some("true") => {
                Ok(Deletion::KeptAsVersion)
            }
            Ok(_) | Err(StoreError::Missing { .. }) => Ok(Deletion::Freed),
            Err(error) => Err(error),
        }
    }

    /// Uploads the parts and completes the upload. `upload` is the query with the upload's id.
    fn send_parts(
        &self,
        name: &str,
        upload: &str,
        source: &mut dyn Read,
        bytes: u64,
        options: &UploadOptions,
    ) -> Result<WriteOutcome, StoreError> {
        let ranges = parts::split(0..bytes, PART_BYTES.max(bytes.div_ceil(MAX_PARTS)));
        let numbered = (1_u64..).zip(ranges).map(|(number, range)| {
            let part = self.read_part(name, source, range.end - range.start)?;
            Ok((number, part))
        });
        // Uploads one part, and returns its entry for the completion request. `failure` is
        // cancelled once any other part has failed.
        let send = |(number, part): (u64, Vec<u8>), failure: &Cancellation| {
            let query = format!("{upload}&partNumber={number}");
            let sent = self.send(WriteRequest {
                is_cancelled: &|| failure.is_cancelled() || options.cancellation.is_cancelled(),
                is_part: true,
                ..WriteRequest::new(&Method::PUT, name, &query, &part)
            })?;
            let etag = escape(header_text(sent.headers(), "etag").unwrap_or_default());
            Ok(format!(
                "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
            ))
        };
        let mut listed = String::new();
        parts::transfer_in_order(options.connections, numbered, send, |entry| {
            listed += &entry;
            Ok(())
        })?;
        let xml = format!("<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>");
        let completion = WriteRequest::new(&Method::POST, name, upload, xml.as_bytes());
        self.publish(completion, bytes)
    }

    fn read_part(
        &self,
        name: &str,
        source: &mut dyn Read,
        bytes: u64,
    ) -> Result<Vec<u8>, StoreError> {
        let mut part = vec![0; bytes as usize];
        let read = source.read_exact(&mut part);
        read.map_err(|error| self.error(name, AttemptError::Sink(error)))?;
        Ok(part)
    }

    fn error(&self, name: &str, error: AttemptError) -> StoreError {
        error.into_error(&(self.bucket.address() + name), 1)
    }

    /// Repeats the request that makes an object visible until the bucket lists it with `bytes`.
    fn publish(&self, request: WriteRequest<'_>, bytes: u64) -> Result<WriteOutcome, StoreError> {
        // Whether any attempt so far has had a success status.
        let mut was_accepted = false;
        self.retry(request, || {
            let answer = match self.attempt(request) {
                Ok(response) => {
                    was_accepted |= response.status().is_success();
                    response.status()
                }
                // An earlier completion request may have ended the upload, with its response lost.
                Err(AttemptError::Missing) if request.method == Method::POST => {
                    StatusCode::NOT_FOUND
                }
                Err(error) => return Err(error),
            };
            match self.bucket.listed_size(request.name)? {
                Some(listed) if listed == bytes && was_accepted => Ok(WriteOutcome::Created),
                Some(listed) if listed == bytes => Ok(WriteOutcome::AlreadyExists),
                Some(listed) => Err(AttemptError::NotStored(format!(
                    "the uploaded object has the wrong size: expected {bytes} bytes, got {listed}"
                ))),
                // The store may still be joining the parts, or its listings may lag.
                None if was_accepted => Err(AttemptError::transient(
                    "the upload was accepted, but the bucket has no such object in its listing",
                )),
                None => Err(AttemptError::NotStored(format!(
                    "the server returned {answer}, but the bucket has no such object"
                ))),
            }
        })
    }

    /// Sends a request that makes no object visible. Status 412 can't mean "already exists" here,
    /// so it is an error.
    fn send(&self, request: WriteRequest<'_>) -> Result<Response<Vec<u8>>, StoreError> {
        self.retry(request, || {
            let response = self.attempt(request)?;
            let status = response.status();
            if !status.is_success() {
                return Err(AttemptError::NotStored(format!(
                    "the server returned {status}"
                )));
            }
            Ok(response)
        })
    }

    fn retry<T>(
        &self,
        request: WriteRequest<'_>,
        mut attempt: impl FnMut() -> Result<T, AttemptError>,
    ) -> Result<T, StoreError> {
        let address = self.bucket.address() + &relative_name(request.name)?;
        let is_wanted = |_: &str| !(request.is_cancelled)();
        let retrier = if request.is_part {
            let retrier = Retrier::unlimited(&address, &is_wanted).for_uploaded_part();
            retrier.with_time_limit(OUTAGE_TIME_LIMIT)
        } else {
            let retrier = Retrier::new(&address, MAX_ATTEMPTS).with_on_retry(&is_wanted);
            retrier.with_time_limit(RETRY_TIME_LIMIT)
        };
        retrier.run(|| match attempt() {
            // Convert these errors, which would otherwise be reported as failed downloads.
            Err(AttemptError::InvalidResponse(reason) | AttemptError::NotImplemented(reason)) => {
                Err(AttemptError::NotStored(reason))
            }
            result => result,
        })
    }

    /// An `Ok` response has a success status or 412.
    fn attempt(&self, request: WriteRequest<'_>) -> Result<Response<Vec<u8>>, AttemptError> {
        if (request.is_cancelled)() {
            return Err(AttemptError::transient("the upload was cancelled"));
        }
        let condition = self.condition(request);
        match self.attempt_with(request, condition) {
            // The store lacks conditional writes, so omit the condition from now on.
            Err(AttemptError::NotImplemented(_)) if condition.is_some() => {
                self.supports_conditions.store(false, Ordering::Relaxed);
                self.attempt_with(request, None)
            }
            result => result,
        }
    }

    /// The header that stops the request from overwriting an existing object. `None` if the request
    /// can't overwrite one, or the store has no such header for it.
    fn condition(&self, request: WriteRequest<'_>) -> Option<(&'static str, &'static str)> {
        if !self.supports_conditions.load(Ordering::Relaxed) {
            return None;
        }
        // Two requests create an object: a PUT of all of it, and the POST that completes a
        // multipart upload. The POST that starts an upload has no body.
        let is_whole = request.method == Method::PUT && request.query.is_empty();
        let is_completion = request.method == Method::POST && !request.body.is_empty();
        match self.bucket.service {
            Service::Aws(_) => (is_whole || is_completion).then_some(("if-none-match", "*")),
            Service::Google(_) => is_whole.then_some(("x-goog-if-generation-match", "0")),
        }
    }

    fn attempt_with(
        &self,
        write: WriteRequest<'_>,
        condition: Option<(&'static str, &'static str)>,
    ) -> Result<Response<Vec<u8>>, AttemptError> {
        let key = url_encode_path(&format!("{}{}", self.bucket.prefix, write.name));
        let sha256 = ring::digest::digest(&ring::digest::SHA256, write.body);
        let sha256 =
            Vec::from_iter(sha256.as_ref().iter().map(|byte| format!("{byte:02x}"))).concat();
        let unsigned = |bucket: String| {
            let url = format!("{bucket}/{key}{}", write.query);
            let mut request = client::request(write.method.clone(), &url, Range::ALL, None)?;
            if let Some((header, value)) = condition {
                request
                    .headers_mut()
                    .insert(header, HeaderValue::from_static(value));
            }
            // With this header, S3 rejects a body that was corrupted in transit.
            if let Service::Aws(_) = self.bucket.service
                && let Ok(digest) = HeaderValue::try_from(&sha256)
            {
                request.headers_mut().insert("x-amz-content-sha256", digest);
            }
            Ok(request)
        };
        let body = (write.method != Method::DELETE).then_some(UploadBody {
            bytes: write.body,
            is_cancelled: write.is_cancelled,
        });
        let mut response = self.bucket.send_signed(&unsigned, body)?;
        let answer = read_body(response.body_mut(), MAX_ERROR_BYTES)?;
        // S3 may send status 200 before it has joined the parts, and then an error.
        if response.status().is_success()
            && let Some(code) = ErrorBody::parse(&answer).code
        {
            return Err(AttemptError::transient(format!(
                "the server returned {code}"
            )));
        }
        Ok(response.map(|_| answer))
    }
}
