//! Reads and writes a host's `credentials` folder.
//!
//! | file | on | holds |
//! |---|---|---|
//! | `authority.pem` | coordinators | the public certificates of the trusted authorities |
//! | `authority.key` | coordinators | [`Authority::to_pem`]; from older builds, only the key |
//! | `former-authorities` | both | the fingerprints of authorities that were replaced |
//! | `node.pem` | nodes | when to renew, the node's key, its certificate and the authority's |

use std::fs::{DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::authority::CERTIFICATE_START;
use super::{Authority, Identity};
use crate::bearer::Fingerprint;

/// The file that `curl --cacert` and browsers need to verify the cluster.
pub const AUTHORITY_FILE: &str = "authority.pem";
const AUTHORITY_KEY_FILE: &str = "authority.key";
pub(super) const NODE_FILE: &str = "node.pem";
const FORMER_FILE: &str = "former-authorities";

/// Enough for a chain of ten large certificates.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// Credentials could not be read, created or stored.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error("cannot read {}: {reason}", path.display())]
    Read { path: PathBuf, reason: io::Error },
    #[error("{} does not exist: set this host up with `convoy join`", path.display())]
    Missing { path: PathBuf },
    #[error("{} can't be used: {reason}", path.display())]
    Invalid { path: PathBuf, reason: String },
    #[error("cannot create {}: {reason}", path.display())]
    Folder { path: PathBuf, reason: io::Error },
    #[error(transparent)]
    Write(#[from] convoy_files::FileError),
    #[error("cannot create a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
}

impl Authority {
    /// Reads the credentials of a coordinator.
    ///
    /// # Errors
    /// If a file is missing or damaged.
    pub fn read(folder: &Path) -> Result<Self, CredentialsError> {
        let mut pem = read_required(&folder.join(AUTHORITY_KEY_FILE))?;
        // Older builds wrote only the key to this file, and the certificate to the other.
        if !pem.contains(CERTIFICATE_START) {
            let certificate = read_required(&folder.join(AUTHORITY_FILE))?;
            pem = Zeroizing::new([pem.as_str(), &certificate].join("\n"));
        }
        Self::from_pem(&pem).map_err(|error| CredentialsError::Invalid {
            path: folder.to_owned(),
            reason: format!("{error}; remove the folder and run `convoy join` again"),
        })
    }

    /// Writes the key and the certificate, creating the folder if needed. The key's file comes
    /// first and suffices for [`Authority::read`], so a crash leaves the old or the new state.
    ///
    /// # Errors
    /// If writing fails.
    pub fn write(&self, folder: &Path) -> Result<(), CredentialsError> {
        write(folder, AUTHORITY_KEY_FILE, &self.to_pem())?;
        write(folder, AUTHORITY_FILE, &self.trusted_pem())
    }
}

/// The fingerprint of the authority behind the coordinator or node credentials in `folder`, if any.
#[must_use]
pub fn fingerprint_in(folder: &Path) -> Option<Fingerprint> {
    let coordinator = Authority::read(folder).map(|authority| authority.fingerprint());
    let node = || Identity::read_node(folder).map(|node| node.fingerprint());
    coordinator.or_else(|_| node()).ok()
}

/// Records the current authority of `folder`, before a rotation may replace it. The host's original
/// `convoy join` command, whose token names that authority, is then still recognised as being for
/// this cluster.
///
/// # Errors
/// If writing fails.
pub fn remember_authority(folder: &Path) -> Result<(), CredentialsError> {
    match fingerprint_in(folder).filter(|current| !has_trusted(folder, *current)) {
        Some(current) => {
            let earlier = read(&folder.join(FORMER_FILE)).unwrap_or_default();
            write(folder, FORMER_FILE, &format!("{current}\n{}", *earlier))
        }
        None => Ok(()),
    }
}

/// Whether [`remember_authority`] has recorded this authority.
#[must_use]
pub fn has_trusted(folder: &Path, fingerprint: Fingerprint) -> bool {
    read(&folder.join(FORMER_FILE)).is_ok_and(|text| text.contains(&fingerprint.to_string()))
}

pub(super) fn read(path: &Path) -> Result<Zeroizing<String>, CredentialsError> {
    let mut text = Zeroizing::new(String::new());
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES).read_to_string(&mut text))
        .map_err(|reason| CredentialsError::Read {
            path: path.to_owned(),
            reason,
        })?;
    Ok(text)
}

/// Reads a file written by `convoy join`. If it is missing, the error suggests that command.
pub(super) fn read_required(path: &Path) -> Result<Zeroizing<String>, CredentialsError> {
    match path.try_exists() {
        Ok(false) => Err(CredentialsError::Missing {
            path: path.to_owned(),
        }),
        Ok(true) | Err(_) => read(path),
    }
}

pub(super) fn write(folder: &Path, name: &str, text: &str) -> Result<(), CredentialsError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
    created.map_err(|reason| CredentialsError::Folder {
        path: folder.to_owned(),
        reason,
    })?;
    Ok(convoy_files::replace_private(&folder.join(name), |file| {
        file.write_all(text.as_bytes())
    })?)
}
