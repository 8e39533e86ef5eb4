//! What clusters of their own need: a folder, and patience.

use std::fs::{create_dir, create_dir_all};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use convoy_output::eprint_line;
use tokio::time::sleep;

use crate::timeline::UnixMicros;

/// Between two looks at something that is waited for.
const LOOK: Duration = Duration::from_millis(20);

/// Now, by the clock that all processes of this machine write down.
pub(crate) fn now() -> UnixMicros {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    UnixMicros(since.map_or(0, |since| since.as_micros() as u64))
}

/// A folder that is removed in the end, unless it is kept.
pub(crate) struct Folder {
    path: PathBuf,
    is_kept: bool,
}

impl Folder {
    /// Makes a new one for this process below `below`, which is made as well; `purpose` begins its name. One of the same name stays: in
    /// containers processes have the same numbers again and again.
    pub(crate) fn create(below: &Path, purpose: &str) -> anyhow::Result<Self> {
        let below = std::path::absolute(below).context("the working directory is gone")?;
        let create = create_dir_all(&below);
        create.with_context(|| format!("can't create {}", below.display()))?;
        let name = format!("{purpose}-{}", std::process::id());
        let (mut path, mut copy) = (below.join(&name), 1);
        while let Err(error) = create_dir(&path) {
            if error.kind() != ErrorKind::AlreadyExists {
                return Err(error).with_context(|| format!("can't create {}", path.display()));
            }
            copy += 1;
            path = below.join(format!("{name}-{copy}"));
        }
        Ok(Self {
            path,
            is_kept: false,
        })
    }

    /// It stays, for whoever wants to know what went wrong.
    pub(crate) fn keep(&mut self) {
        self.is_kept = true;
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprint_line(format_args!(
                "{} could not be removed: {error}",
                self.path.display()
            ));
        }
    }
}

/// Looks again and again until there is something.
pub(crate) async fn eventually<T>(
    what: &str,
    limit: Duration,
    mut look: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(found) = look().await? {
            return Ok(found);
        }
        if Instant::now() >= deadline {
            bail!("waited {limit:?} in vain for {what}");
        }
        sleep(LOOK).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_that_was_kept_is_never_taken_again() {
        let below = tempfile::tempdir().unwrap();
        let mut first = Folder::create(below.path(), "chaos").unwrap();
        first.keep();
        let kept = first.path().to_owned();
        drop(first);
        let second = Folder::create(below.path(), "chaos").unwrap();
        assert_ne!(second.path(), kept);
        drop(second);
        assert!(kept.exists());
    }
}
