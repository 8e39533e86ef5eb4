//! Downloads a file from the Hugging Face Hub and verifies its length and SHA-256.

use std::fmt::Write as _;
use std::io::{self, Write};
use std::path::Path;

use convoy_stores::{HubClient, RemoteFile, StoreError, file_name, redacted};
use sha2::{Digest, Sha256};

use crate::{DownloadProgress, FileMetadata, HubError, ProgressCallback};

/// Creates `path` only if the download is complete and verified.
pub(crate) fn to_file(
    client: &HubClient,
    metadata: &FileMetadata,
    path: &Path,
    on_progress: ProgressCallback<'_>,
) -> Result<(), HubError> {
    convoy_files::ensure_folder(path.parent().unwrap_or(path))?;
    let mut failure = None;
    let written = convoy_files::create_new(path, |file| {
        match copy_verified(client, metadata, file, on_progress) {
            Ok(()) => Ok(()),
            // A failure to write the file is passed on, so that `create_new` reports it.
            Err(HubError::Store(StoreError::Sink { source, .. })) => Err(source),
            Err(error) => {
                // Keep the real error, so that it is not reported as a disk failure.
                failure = Some(error);
                Err(io::Error::other("the download failed"))
            }
        }
    });
    if let Some(error) = failure {
        return Err(error);
    }
    Ok(written.map(drop)?)
}

fn copy_verified(
    client: &HubClient,
    metadata: &FileMetadata,
    file: &mut dyn Write,
    on_progress: ProgressCallback<'_>,
) -> Result<(), HubError> {
    let mut sink = HashingSink {
        file,
        on_progress,
        hasher: Sha256::new(),
        progress: DownloadProgress {
            bytes: 0,
            total_bytes: metadata.bytes,
        },
        is_cancelled: false,
    };
    if (sink.on_progress)(sink.progress).is_break() {
        return Err(HubError::Cancelled);
    }
    let remote_file = RemoteFile {
        name: file_name(&metadata.url)?,
        bytes: None,
        version: None,
    };
    let read = client
        .open_parent(&metadata.url)?
        .read(&remote_file, 0, &mut sink);
    let bytes = sink.progress.bytes;
    if sink.is_cancelled {
        return Err(HubError::Cancelled);
    }
    // An oversized body makes the read fail; report that as a length mismatch below.
    if bytes <= metadata.bytes {
        read?;
    }
    let mut sha256 = String::new();
    for byte in sink.hasher.finalize() {
        let _ = write!(sha256, "{byte:02x}");
    }
    let reason = if bytes != metadata.bytes {
        format!("received {bytes} bytes instead of {}", metadata.bytes)
    } else if sha256 != metadata.sha256 {
        format!(
            "SHA-256 mismatch: expected {}, got {sha256}",
            metadata.sha256
        )
    } else {
        return Ok(());
    };
    let url = redacted(&metadata.url);
    Err(HubError::InvalidResponse { url, reason })
}

/// Hashes and counts the bytes written, and fails once they exceed the expected length.
struct HashingSink<'a, 'b> {
    file: &'a mut dyn Write,
    on_progress: ProgressCallback<'b>,
    hasher: Sha256,
    progress: DownloadProgress,
    is_cancelled: bool,
}

impl Write for HashingSink<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.progress.bytes += bytes.len() as u64;
        if self.progress.bytes > self.progress.total_bytes {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.is_cancelled = (self.on_progress)(self.progress).is_break();
        match self.is_cancelled {
            true => Err(io::Error::other("cancelled")),
            false => Ok(bytes.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
