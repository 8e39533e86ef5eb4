//! Computes the SHA-256 of files, and creates files only if their content has an expected hash.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use sha2::{Digest, Sha256};

use crate::{CreateOutcome, FileError, create_new};

const BUFFER_BYTES: usize = 256 * 1024;

/// The SHA-256 of a file, in hex.
///
/// # Errors
/// If it can't be read.
pub fn sha256_of(path: &Path) -> Result<String, FileError> {
    read_with_sha256(path, |_| {})
}

/// Like [`sha256_of`], and passes the file's bytes to `consume`.
///
/// # Errors
/// If it can't be read.
pub fn read_with_sha256(path: &Path, mut consume: impl FnMut(&[u8])) -> Result<String, FileError> {
    let mut hash = || {
        let (mut file, mut hasher) = (File::open(path)?, Sha256::new());
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let read = file.read(&mut buffer)?;
            if read == 0 {
                return Ok(hex_digest(hasher));
            }
            hasher.update(&buffer[..read]);
            consume(&buffer[..read]);
        }
    };
    hash().map_err(|source: io::Error| FileError::new("read", path, source))
}

/// Like [`create_new`], but verifies the content against `sha256`.
///
/// # Errors
/// As [`create_new`], and if the hash differs.
pub fn create_with_sha256(
    path: &Path,
    sha256: &str,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<CreateOutcome, FileError> {
    create_new(path, |file| {
        let mut writer = HashingWriter {
            file,
            hasher: Sha256::new(),
        };
        write(&mut writer)?;
        let actual = hex_digest(writer.hasher);
        if actual == sha256 {
            return Ok(());
        }
        let reason = format!("SHA-256 mismatch: expected {sha256}, got {actual}");
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    })
}

fn hex_digest(hasher: Sha256) -> String {
    let mut hex = String::with_capacity(64);
    for byte in hasher.finalize() {
        // Writing to a `String` can't fail.
        let _ = write!(hex, "{byte:02x}");
    }
    hex
}

struct HashingWriter<'f> {
    file: &'f mut dyn Write,
    hasher: Sha256,
}

impl Write for HashingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The FIPS 180-2 test vector for `abc`.
    const ABC_SHA256: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    #[test]
    fn file_is_created_only_if_its_hash_matches() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(ABC_SHA256);
        let create = |text: &'static [u8]| {
            create_with_sha256(&path, ABC_SHA256, |file| file.write_all(text))
        };
        let error = create(b"abd").unwrap_err().to_string();
        assert!(error.contains("expected ba7816bf"), "{error}");
        assert!(!path.exists());
        assert_eq!(create(b"abc").unwrap(), CreateOutcome::New);
        assert_eq!(sha256_of(&path).unwrap(), ABC_SHA256);
        assert_eq!(create(b"").unwrap(), CreateOutcome::AlreadyExists);
    }
}
