//! The bytes of a file, checked against the length and the digest that the hub named.

use std::fmt::Write as _;
use std::io::{self, Write};
use std::path::Path;

use convoy_stores::{HubClient, RemoteFile, StoreError, file_name, redacted};
use sha2::{Digest, Sha256};

use crate::{Found, HubError, Progress, Report};

/// Writes the file to `path`, if all of it comes.
pub(crate) fn to_file(
    client: &HubClient,
    found: &Found,
    path: &Path,
    report: Report<'_>,
) -> Result<(), HubError> {
    convoy_files::ensure_folder(path.parent().unwrap_or(path))?;
    let mut failure = None;
    let written = convoy_files::create_new(path, |file| match copy(client, found, file, report) {
        Ok(()) => Ok(()),
        Err(HubError::Store(StoreError::Sink { source, .. })) => Err(source),
        Err(error) => {
            // Reported as what it is, not as a failure of the disk.
            failure = Some(error);
            Err(io::Error::other("the download failed"))
        }
    });
    failure.map_or(Ok(()), Err)?;
    Ok(written.map(drop)?)
}

fn copy(
    client: &HubClient,
    found: &Found,
    file: &mut dyn Write,
    report: Report<'_>,
) -> Result<(), HubError> {
    let mut sink = Sink {
        file,
        report,
        hasher: Sha256::new(),
        progress: Progress {
            bytes: 0,
            total_bytes: found.bytes,
        },
        is_cancelled: false,
    };
    if (sink.report)(sink.progress).is_break() {
        return Err(HubError::Cancelled);
    }
    let wanted = RemoteFile {
        name: file_name(&found.url)?,
        bytes: None,
        version: None,
    };
    let read = client.open_parent(&found.url)?.read(&wanted, 0, &mut sink);
    let bytes = sink.progress.bytes;
    if sink.is_cancelled {
        return Err(HubError::Cancelled);
    }
    if bytes <= found.bytes {
        read?;
    }
    let mut sha256 = String::new();
    for byte in sink.hasher.finalize() {
        let _ = write!(sha256, "{byte:02x}");
    }
    let reason = match (bytes == found.bytes, sha256 == found.sha256) {
        (true, true) => return Ok(()),
        (false, _) => format!("{bytes} bytes came instead of {}", found.bytes),
        (true, false) => format!("its SHA-256 is {sha256} instead of {}", found.sha256),
    };
    let url = redacted(&found.url);
    Err(HubError::Refused { url, reason })
}

/// Hashes and counts what it writes, and fails at the first byte too many.
struct Sink<'a, 'b> {
    file: &'a mut dyn Write,
    report: Report<'b>,
    hasher: Sha256,
    progress: Progress,
    is_cancelled: bool,
}

impl Write for Sink<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.progress.bytes += bytes.len() as u64;
        if self.progress.bytes > self.progress.total_bytes {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.is_cancelled = (self.report)(self.progress).is_break();
        match self.is_cancelled {
            true => Err(io::Error::other("cancelled")),
            false => Ok(bytes.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
