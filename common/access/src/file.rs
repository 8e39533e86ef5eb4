//! Reads the shared cluster key from a file, checking the file's type, permissions and size.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use zeroize::Zeroizing;

use crate::key::{ClusterKey, MIN_SECRET_BYTES, WeakKey};

/// A key has about 32 bytes, so a much larger file is probably the wrong one.
const MAX_FILE_BYTES: u64 = 4_096;

/// The widest permissions allowed.
const OWNER_ONLY: u32 = 0o600;

/// Also allowed if root owns the file: Kubernetes turns a Secret's mode 0400 into this in a pod
/// with `fsGroup`.
const MOUNTED_SECRET: u32 = 0o440;

/// Why a file can't be used as a cluster key.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    #[error("cannot read the cluster key {}: {source}", .path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The path is a folder, pipe or device.
    #[error("the cluster key {} is not a regular file", .path.display())]
    NotRegularFile { path: PathBuf },
    /// The permissions are too wide.
    #[error(
        "the cluster key {} has permissions {mode:04o}, so other users may have access to it; \
         run chmod 600 {0}, or on Kubernetes mount the Secret with defaultMode: 0400",
        .path.display()
    )]
    Exposed { path: PathBuf, mode: u32 },
    #[error(
        "the cluster key {} has {bytes} bytes, but the limit is {MAX_FILE_BYTES}: is it the right file?",
        .path.display()
    )]
    TooLong { path: PathBuf, bytes: u64 },
    /// The key could be guessed.
    #[error(
        "the cluster key {} is too weak: {weakness}; make one with (umask 077; head -c {MIN_SECRET_BYTES} /dev/urandom > FILE) \
         and copy it to every node",
        .path.display()
    )]
    Weak { path: PathBuf, weakness: WeakKey },
}

impl ClusterKey {
    /// Reads a key of at least 32 random bytes, either raw or as one line of hexadecimal digits.
    ///
    /// # Errors
    /// If the file is unreadable, is accessible to other users, or holds no valid key.
    pub fn read(path: &Path) -> Result<Self, KeyFileError> {
        let read_error = |source: io::Error| KeyFileError::Read {
            path: path.to_owned(),
            source,
        };
        // `NONBLOCK` avoids hanging if the path is a FIFO.
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let file = rustix::fs::open(path, flags, Mode::empty());
        let mut file = File::from(file.map_err(|error| read_error(error.into()))?);
        // Stat the open file, since the path may have been replaced.
        let metadata = file.metadata().map_err(read_error)?;
        let path = path.to_owned();
        if !metadata.is_file() {
            return Err(KeyFileError::NotRegularFile { path });
        }
        let mode = metadata.mode() & 0o7777;
        let is_owner_only = mode & !OWNER_ONLY == 0;
        let is_mounted_secret = mode == MOUNTED_SECRET && metadata.uid() == 0;
        if !is_owner_only && !is_mounted_secret {
            return Err(KeyFileError::Exposed { path, mode });
        }
        let bytes = metadata.len();
        if bytes > MAX_FILE_BYTES {
            return Err(KeyFileError::TooLong { path, bytes });
        }
        // Preallocated, so that no reallocation leaves a copy of the secret in freed memory.
        let mut content = Zeroizing::new(Vec::with_capacity(MAX_FILE_BYTES as usize + 1));
        let read = (&mut file).take(MAX_FILE_BYTES).read_to_end(&mut content);
        read.map_err(|source| KeyFileError::Read {
            path: path.clone(),
            source,
        })?;
        decode_hex(&content)
            .map_or_else(|| Self::new(&content), |decoded| Self::new(&decoded))
            .map_err(|weakness| KeyFileError::Weak { path, weakness })
    }
}

/// Returns `None` unless the content is one sufficiently long line of hexadecimal digits.
fn decode_hex(content: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let text = to_ascii(content);
    let line = text.trim_ascii();
    let has_valid_length = line.len() >= 2 * MIN_SECRET_BYTES && line.len().is_multiple_of(2);
    if !has_valid_length || !line.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    let mut decoded = Zeroizing::new(Vec::with_capacity(line.len() / 2));
    let nibble = |digit: u8| match digit {
        b'0'..=b'9' => digit - b'0',
        digit => digit.to_ascii_lowercase() - b'a' + 10,
    };
    let (pairs, _) = line.as_chunks();
    decoded.extend(
        pairs
            .iter()
            .map(|&[high, low]| nibble(high) << 4 | nibble(low)),
    );
    Some(decoded)
}

/// Strips a byte-order mark and narrows UTF-16 to bytes, for files saved on Windows. Non-ASCII
/// characters never become hexadecimal digits.
fn to_ascii(content: &[u8]) -> Zeroizing<Vec<u8>> {
    let narrow = |units: &[u8], order: fn([u8; 2]) -> u16| {
        let (units, _) = units.as_chunks::<2>();
        let to_byte = |unit: &[u8; 2]| u8::try_from(order(*unit)).unwrap_or(u8::MAX);
        units.iter().map(to_byte).collect()
    };
    Zeroizing::new(match content {
        [0xff, 0xfe, units @ ..] => narrow(units, u16::from_le_bytes),
        [0xfe, 0xff, units @ ..] => narrow(units, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, text @ ..] | text => text.to_vec(),
    })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use tempfile::TempDir;

    use super::*;
    use crate::proof::Role;

    fn test_secret() -> [u8; 32] {
        std::array::from_fn(|index| (index as u8).wrapping_mul(89).wrapping_add(10))
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn write_key_file(content: &[u8], mode: u32) -> (TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.key");
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        (folder, path)
    }

    fn error_message(content: &[u8], mode: u32) -> String {
        let (_folder, path) = write_key_file(content, mode);
        let error = ClusterKey::read(&path).unwrap_err().to_string();
        assert!(error.contains("cluster.key"), "{error}");
        error
    }

    #[test]
    fn group_readable_key_is_accepted_only_if_root_owns_it() {
        let (_folder, path) = write_key_file(&test_secret(), 0o440);
        if fs::metadata(&path).unwrap().uid() == 0 {
            ClusterKey::read(&path).unwrap();
            std::os::unix::fs::chown(&path, Some(1_000), None).unwrap();
        }
        assert!(matches!(
            ClusterKey::read(&path),
            Err(KeyFileError::Exposed { .. })
        ));
    }

    #[test]
    fn raw_and_hexadecimal_files_hold_the_same_key() {
        let secret = test_secret();
        let contents = [
            secret.to_vec(),
            hex(&secret).into_bytes(),
            format!("{}\n", hex(&secret)).into_bytes(),
            format!("{}\r\n", hex(&secret).to_uppercase()).into_bytes(),
            format!("\u{feff}{}\n", hex(&secret)).into_bytes(),
            format!("\u{feff}{}\r\n", hex(&secret))
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect(),
        ];
        let expected = ClusterKey::new(&secret)
            .unwrap()
            .prove(Role::Dialer, &[b"x"]);
        for content in contents {
            for mode in [0o600, 0o400] {
                let (_folder, path) = write_key_file(&content, mode);
                let key = ClusterKey::read(&path).unwrap();
                assert_eq!(key.prove(Role::Dialer, &[b"x"]), expected);
            }
        }
    }

    #[test]
    fn trailing_newline_is_part_of_a_raw_key() {
        let mut secret = test_secret().to_vec();
        secret.push(b'\n');
        let (_folder, path) = write_key_file(&secret, 0o600);
        let key = ClusterKey::read(&path).unwrap();
        let without_newline = ClusterKey::new(&test_secret()).unwrap();
        assert_ne!(
            key.prove(Role::Dialer, &[b"x"]),
            without_newline.prove(Role::Dialer, &[b"x"])
        );
    }

    #[test]
    fn wide_permissions_are_rejected_with_a_hint() {
        for mode in [0o640, 0o444, 0o604, 0o620, 0o644, 0o700, 0o666] {
            let error = error_message(&test_secret(), mode);
            assert!(
                error.contains(&format!("has permissions {mode:04o}")),
                "{error}"
            );
            assert!(error.contains("run chmod 600 /"), "{error}");
        }
    }

    #[test]
    fn weak_or_oversized_key_is_rejected_with_a_hint() {
        let short = error_message(&test_secret()[..31], 0o600);
        assert!(short.contains("31 bytes, but needs at least 32"), "{short}");
        assert!(short.contains("head -c 32 /dev/urandom"), "{short}");
        let zeroes = error_message(&[0; 64], 0o600);
        assert!(zeroes.contains("not random"), "{zeroes}");
        let zeroes = error_message(&[b'0'; 64], 0o600);
        assert!(
            zeroes.contains("distinct byte values: 1 in 32 bytes"),
            "{zeroes}"
        );
        let long = error_message(&test_secret().repeat(200), 0o600);
        assert!(long.contains("6400 bytes, but the limit is 4096"), "{long}");
        assert!(error_message(b"", 0o600).contains("0 bytes"));
    }

    #[test]
    fn missing_or_non_regular_file_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let error = ClusterKey::read(folder.path()).unwrap_err().to_string();
        assert!(error.ends_with("is not a regular file"), "{error}");
        let missing = folder.path().join("nowhere");
        let error = ClusterKey::read(&missing).unwrap_err().to_string();
        assert!(error.contains("No such file or directory"), "{error}");
        let error = ClusterKey::read("/dev/null".as_ref()).unwrap_err();
        assert!(
            matches!(error, KeyFileError::NotRegularFile { .. }),
            "{error}"
        );
    }
}
