//! The bytes of one file, in one request as long as its connection lasts.
//!
//! Only `GET` is used: a presigned address is valid for one method, and some servers know no other.
//! Versions are compared here and not by `If-Match`, which no weak ETag satisfies and which simple
//! servers ignore.

use std::io::{self, Read, Write};

use ring::digest::{Context as Digest, SHA256};
use ureq::Body;
use ureq::http::{HeaderMap, Response, StatusCode};

use crate::client::header_text;
use crate::error::{Failure, one_line};
use crate::retry::{Attempts, MAX_ATTEMPTS};
use crate::{RemoteFile, StoreError};

const BUFFER_BYTES: usize = 128 << 10;

/// The bytes that a request asks for. A server may send all instead.
#[derive(Clone, Copy)]
pub(crate) enum Range {
    From(u64),
    FirstByte,
}

impl Range {
    pub(crate) const ALL: Self = Self::From(0);

    pub(crate) fn header(self) -> Option<String> {
        match self {
            Self::From(0) => None,
            Self::From(offset) => Some(format!("bytes={offset}-")),
            Self::FirstByte => Some("bytes=0-0".to_owned()),
        }
    }
}

/// Sends one request for a file. Its answer is a success, or 416.
pub(crate) type Get<'a> = &'a dyn Fn(Range) -> Result<Response<Body>, Failure>;

/// What the head of an answer says about its file.
pub struct Head {
    /// The offset of the body in the file; none if the range begins behind the file's end.
    start: Option<u64>,
    /// Of the whole file.
    bytes: Option<u64>,
    /// The ETag, then the modification time, as far as there are any.
    versions: Vec<String>,
    /// Google decompresses an object that is stored with `Content-Encoding: gzip`. Its listed size
    /// is the compressed one.
    is_transcoded: bool,
}

impl Head {
    /// # Errors
    /// If the answer does not say which bytes of the file it has.
    pub fn parse(status: StatusCode, headers: &HeaderMap) -> Result<Self, String> {
        let text = |name| header_text(headers, name);
        let number = |text: &str| text.trim().parse::<u64>().ok();
        let range = text("content-range").and_then(|range| range.strip_prefix("bytes"));
        let (span, total) = range.and_then(|range| range.split_once('/')).unzip();
        let (start, bytes) = match status {
            StatusCode::OK | StatusCode::NON_AUTHORITATIVE_INFORMATION => {
                (Some(0), text("content-length").and_then(number))
            }
            StatusCode::RANGE_NOT_SATISFIABLE => (None, total.and_then(number)),
            StatusCode::PARTIAL_CONTENT => {
                let start = span.and_then(|span| number(span.split_once('-')?.0));
                let unplaced = || "a part came without its offset".to_owned();
                (Some(start.ok_or_else(unplaced)?), total.and_then(number))
            }
            _ => return Err(format!("the answer is {status}")),
        };
        let versions = [text("etag").map(etag), text("last-modified").map(one_line)];
        let versions = versions.into_iter().flatten();
        let is_transcoded = text("x-goog-stored-content-encoding") == Some("gzip")
            && text("content-encoding") != Some("gzip");
        // Those of a 416 may belong to its error page. A transcoded answer may lack the listed ETag.
        let has_versions = start.is_some() && (!is_transcoded || text("etag").is_some());
        Ok(Self {
            start,
            bytes,
            is_transcoded,
            versions: versions
                .filter(|version| has_versions && !version.is_empty())
                .collect(),
        })
    }
}

/// An ETag as a version. Servers mark it as weak in some answers only, and listings may lack its
/// quotes.
pub(crate) fn etag(text: &str) -> String {
    one_line(text.trim().trim_start_matches("W/").trim_matches('"'))
}

/// Size and version of a file, from the answer to a request for its first byte.
pub(crate) fn stat(address: &str, name: String, get: Get<'_>) -> Result<RemoteFile, StoreError> {
    let head = Attempts::new(address, MAX_ATTEMPTS).run(|| {
        let mut response = get(Range::FirstByte)?;
        if response.status() == StatusCode::RANGE_NOT_SATISFIABLE {
            response = get(Range::ALL)?;
        }
        // A connection is used again only if its answer was read to the end.
        if response.status() == StatusCode::PARTIAL_CONTENT {
            let _ = io::copy(
                &mut response.body_mut().as_reader().take(2),
                &mut io::sink(),
            );
        }
        Head::parse(response.status(), response.headers()).map_err(Failure::Refused)
    })?;
    Ok(RemoteFile {
        name,
        bytes: head.bytes,
        version: head.versions.into_iter().next(),
    })
}

/// Writes the file from `offset` on to `sink`. Attempts count only while they bring nothing.
pub(crate) fn read(
    address: &str,
    file: &RemoteFile,
    offset: u64,
    get: Get<'_>,
    sink: &mut dyn Write,
) -> Result<(), StoreError> {
    if file.bytes == Some(offset) {
        return Ok(());
    }
    let mut transfer = Transfer {
        bytes: file.bytes,
        version: file.version.clone(),
        first: offset,
        next: offset,
        unversioned: None,
    };
    let mut attempts = Attempts::new(address, MAX_ATTEMPTS);
    loop {
        let before = transfer.next;
        match transfer.attempt(get, sink) {
            Ok(()) => return Ok(()),
            Err(Failure::Transient { .. }) if transfer.next > before => {
                attempts = Attempts::new(address, MAX_ATTEMPTS);
            }
            Err(failure) => attempts.wait_after(failure)?,
        }
    }
}

/// How far a read is, and what it knows of its file.
struct Transfer {
    bytes: Option<u64>,
    version: Option<String>,
    /// The offsets of the first byte that the sink got, and of the next that it gets.
    first: u64,
    next: u64,
    /// Of what the sink got, if the server names no version. After a break those bytes are
    /// requested again and compared, since nothing else shows that the file is still the same.
    unversioned: Option<Digest>,
}

impl Transfer {
    fn attempt(&mut self, get: Get<'_>, sink: &mut dyn Write) -> Result<(), Failure> {
        let from = match self.unversioned {
            Some(_) => self.first,
            None => self.next,
        };
        let mut response = get(Range::From(from))?;
        let head = Head::parse(response.status(), response.headers()).map_err(Failure::Refused)?;
        self.check(&head)?;
        let Some(start) = head.start else {
            return match self.bytes == Some(self.next) {
                true => Ok(()),
                false => Err(Failure::Changed(format!("it ends before byte {from}"))),
            };
        };
        let Some(unwanted) = from.checked_sub(start) else {
            let reason = format!("bytes from {start} on came instead of those from {from} on");
            return Err(Failure::Refused(reason));
        };
        let mut body = response.body_mut().as_reader();
        skip(&mut body, unwanted, |_| {})?;
        if let Some(delivered) = &self.unversioned {
            let mut again = Digest::new(&SHA256);
            skip(&mut body, self.next - from, |bytes| again.update(bytes))?;
            if again.finish().as_ref() != delivered.clone().finish().as_ref() {
                return Err(Failure::Changed("its first bytes differ now".to_owned()));
            }
        }
        self.deliver(&mut body, sink)
    }

    /// Compares an answer with what is known of the file, and learns the rest from it.
    fn check(&mut self, head: &Head) -> Result<(), Failure> {
        if head.is_transcoded {
            self.bytes = None;
        }
        if let (Some(expected), Some(found)) = (self.bytes, head.bytes)
            && expected != found
        {
            let difference = format!("it had {expected} bytes and has {found}");
            return Err(Failure::Changed(difference));
        }
        if let (Some(expected), Some(found)) = (&self.version, head.versions.first())
            && !head.versions.contains(expected)
        {
            let difference = format!("its version was {expected:?} and is {found:?}");
            return Err(Failure::Changed(difference));
        }
        self.bytes = self.bytes.or(head.bytes);
        if let Some(bytes) = self.bytes.filter(|bytes| *bytes < self.next) {
            let difference = format!("it has {bytes} bytes, and {} were read", self.next);
            return Err(Failure::Changed(difference));
        }
        self.version = self.version.take().or(head.versions.first().cloned());
        if head.versions.is_empty() && self.next == self.first {
            self.unversioned = Some(Digest::new(&SHA256));
        }
        Ok(())
    }

    fn deliver(&mut self, body: &mut dyn Read, sink: &mut dyn Write) -> Result<(), Failure> {
        drain(body, |chunk| {
            let end = self.next.saturating_add(chunk.len() as u64);
            if let Some(bytes) = self.bytes.filter(|bytes| end > *bytes) {
                return Err(Failure::Changed(format!(
                    "it had {bytes} bytes and has more"
                )));
            }
            sink.write_all(chunk).map_err(Failure::Sink)?;
            if let Some(delivered) = &mut self.unversioned {
                delivered.update(chunk);
            }
            self.next = end;
            Ok(())
        })?;
        match self.bytes {
            Some(bytes) if self.next < bytes => Err(Failure::transient(format!(
                "the answer ended after {} of {bytes} bytes",
                self.next
            ))),
            Some(_) | None => Ok(()),
        }
    }
}

/// Reads exactly `count` bytes that the sink does not get.
fn skip(body: &mut dyn Read, count: u64, mut inspect: impl FnMut(&[u8])) -> Result<(), Failure> {
    if count == 0 {
        return Ok(());
    }
    let mut part = body.take(count);
    drain(&mut part, |chunk| {
        inspect(chunk);
        Ok(())
    })?;
    match part.limit() {
        0 => Ok(()),
        _ => Err(Failure::transient("the answer ended early")),
    }
}

fn drain(
    body: &mut dyn Read,
    mut take: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match body.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => take(&buffer[..count])?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(Failure::transient(error.to_string())),
        }
    }
}
