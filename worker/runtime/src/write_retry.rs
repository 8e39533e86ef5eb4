//! Retries checkpoint writes with backoff when the disk is full, a quota is exhausted, or a folder
//! is missing or inaccessible. Such errors don't fail the job: training continues, and users see
//! them in the job's status.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use convoy_checkpoint::CheckpointError;

/// The delay before the first retry. It doubles with each further retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);

/// Long, because each retry may briefly fill a disk that others need, but short enough that a user
/// who frees space soon sees the effect.
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// The error message of each write that is currently failing, by description. Clones share the map.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteErrors(Arc<Mutex<BTreeMap<String, String>>>);

/// The retry state of one write. Its error stays in [`WriteErrors`] until this is dropped.
pub(crate) struct WriteRetry {
    write_errors: WriteErrors,
    /// Uniquely names the thing being written.
    description: String,
    /// Why the latest attempt failed.
    error_kind: Option<io::ErrorKind>,
    backoff: Duration,
}

impl WriteErrors {
    pub(crate) fn track_write(&self, description: String) -> WriteRetry {
        WriteRetry {
            write_errors: self.clone(),
            description,
            error_kind: None,
            backoff: INITIAL_BACKOFF,
        }
    }

    pub(crate) fn messages(&self) -> Vec<String> {
        self.lock().values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WriteRetry {
    /// Records `error` and returns the delay before the next attempt, or `None` if retrying can't
    /// help.
    pub(crate) fn backoff_after(&mut self, error: &CheckpointError) -> Option<Duration> {
        let CheckpointError::File(file) = error else {
            return None;
        };
        // Compare only the kind: the message contains the free space, which changes constantly.
        let error_kind = Some(file.source.kind());
        if self.error_kind != error_kind {
            self.error_kind = error_kind;
            let message = format!("{} is not written yet: {error}", self.description);
            tracing::warn!("{message}");
            self.write_errors
                .lock()
                .insert(self.description.clone(), message);
        }
        let backoff = self.backoff;
        self.backoff = (2 * backoff).min(MAX_BACKOFF);
        Some(backoff)
    }
}

impl Drop for WriteRetry {
    fn drop(&mut self) {
        self.write_errors.lock().remove(&self.description);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use convoy_files::FileError;

    use super::*;

    fn write_error(error_kind: io::ErrorKind) -> CheckpointError {
        FileError::new("write", Path::new("/checkpoints/slice"), error_kind).into()
    }

    #[test]
    fn disk_error_is_retried_with_backoff_and_reported_until_the_write_ends() {
        let write_errors = WriteErrors::default();
        let mut retry = write_errors.track_write("the checkpoint of step 7".to_owned());
        assert!(write_errors.messages().is_empty(), "nothing was tried yet");
        let full = write_error(io::ErrorKind::StorageFull);
        let backoffs = [(); 7].map(|()| retry.backoff_after(&full).unwrap());
        assert_eq!((backoffs[0], backoffs[6]), (INITIAL_BACKOFF, MAX_BACKOFF));
        let messages = write_errors.messages();
        assert_eq!(messages.len(), 1);
        let prefix = "the checkpoint of step 7 is not written yet: cannot write /checkpoints/slice";
        assert!(messages[0].starts_with(prefix), "{messages:?}");
        retry.backoff_after(&write_error(io::ErrorKind::PermissionDenied));
        assert_ne!(
            write_errors.messages(),
            messages,
            "now it is something else"
        );
        drop(retry);
        assert!(write_errors.messages().is_empty());
    }

    #[test]
    fn permanent_error_is_not_retried() {
        let write_errors = WriteErrors::default();
        let mut retry = write_errors.track_write("the checkpoint of step 7".to_owned());
        let duplicate = CheckpointError::DuplicateTensor {
            name: "weight".to_owned(),
        };
        assert_eq!(retry.backoff_after(&duplicate), None);
        assert!(write_errors.messages().is_empty());
    }
}
