//! Recognises a launch that failed because of this node's disks, so that another node may succeed.

use std::error::Error;
use std::io;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_data::{DataError, ImagesError};
use convoy_files::io_diagnostic;
use convoy_inputs::InputError;
use convoy_packages::PackagesError;
use rustix::io::Errno;

use super::LaunchError;

impl LaunchError {
    /// Whether a disk of this node is full, over its quota or read-only.
    pub(super) fn is_disk_error(&self) -> bool {
        match self {
            Self::Inputs(error) | Self::Sandbox(error) | Self::Supervisor(error) => {
                lacks_resources(error.as_ref())
            }
            Self::Packages(error) => lacks_resources(error.as_ref()) || self.quotes_disk_error(),
            Self::Check(_) => self.quotes_disk_error(),
            Self::Files(_) | Self::Log { .. } => lacks_resources(self),
            Self::Spec(_)
            | Self::Missing(_)
            | Self::Spawn(_)
            | Self::NoGpu(_)
            | Self::NoEnvironment(_)
            | Self::Socket(_)
            | Self::Stopped => false,
        }
    }

    /// Other programs, such as uv, pass on the system's errors only as text.
    fn quotes_disk_error(&self) -> bool {
        let text = self.to_string();
        let errors = [Errno::NOSPC, Errno::DQUOT, Errno::ROFS];
        errors.iter().any(|error| text.contains(&error.to_string()))
    }
}

fn lacks_resources(error: &(dyn Error + 'static)) -> bool {
    Diagnostic::from_chain(error, known_diagnostic).code == Code::MACHINE_RESOURCES
}

/// The diagnostic of an error that does not have it as its source.
fn known_diagnostic(error: &(dyn Error + 'static)) -> Option<Diagnostic> {
    if let Some(DataError::Images(error)) = error.downcast_ref::<DataError>() {
        return known_diagnostic(error);
    }
    if let Some(ImagesError::Input(error)) = error.downcast_ref::<ImagesError>() {
        return Some(error.diagnostic());
    }
    if let Some(PackagesError::Store(error)) = error.downcast_ref::<PackagesError>() {
        return Some(error.diagnostic());
    }
    if let Some(error) = error.downcast_ref::<InputError>() {
        return Some(error.diagnostic());
    }
    error.downcast_ref::<io::Error>().map(io_diagnostic)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use convoy_files::FileError;

    use super::*;

    fn full_cache() -> InputError {
        InputError::DiskFull {
            folder: "cache".into(),
            needed_bytes: 2,
            free_bytes: 1,
            spare_bytes: 0,
        }
    }

    #[test]
    fn full_cache_is_a_disk_error_however_it_is_wrapped() {
        let errors = [
            anyhow::Error::new(full_cache()),
            anyhow::Error::new(DataError::Images(ImagesError::Input(full_cache()))),
            anyhow::Error::new(DataError::Images(full_cache().diagnostic().into())),
        ];
        for error in errors {
            let error = LaunchError::Inputs(error.context("cannot stage the data"));
            assert!(error.is_disk_error(), "{error}");
        }
    }

    #[test]
    fn failed_write_is_a_disk_error_only_if_the_disk_takes_no_data() {
        let is_disk_error = |errno: Errno| {
            LaunchError::Files(FileError::new("write", Path::new("spec"), errno)).is_disk_error()
        };
        assert!(is_disk_error(Errno::NOSPC));
        assert!(is_disk_error(Errno::DQUOT));
        assert!(is_disk_error(Errno::ROFS));
        assert!(!is_disk_error(Errno::ACCESS));
    }
}
