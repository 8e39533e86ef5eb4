//! A temporary folder for the files of a local cluster.

use std::fs::{create_dir, create_dir_all};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_output::eprint_line;

/// A folder that is removed on drop, unless [`Self::keep`] was called.
pub struct ScratchFolder {
    path: PathBuf,
    is_kept: bool,
}

impl ScratchFolder {
    /// Creates `parent/PREFIX-PID`, and `parent` if needed. Adds a suffix if the name is taken,
    /// since PIDs repeat in containers.
    pub fn create(parent: &Path, prefix: &str) -> anyhow::Result<Self> {
        let parent = std::path::absolute(parent)
            .context("the current directory no longer exists; cd to one that does")?;
        let create = create_dir_all(&parent);
        create.with_context(|| format!("can't create {}", parent.display()))?;
        let name = format!("{prefix}-{}", std::process::id());
        let (mut path, mut suffix) = (parent.join(&name), 1);
        while let Err(error) = create_dir(&path) {
            if error.kind() != ErrorKind::AlreadyExists {
                return Err(error).with_context(|| format!("can't create {}", path.display()));
            }
            suffix += 1;
            path = parent.join(format!("{name}-{suffix}"));
        }
        Ok(Self {
            path,
            is_kept: false,
        })
    }

    /// Keeps the folder for debugging.
    pub fn keep(&mut self) {
        self.is_kept = true;
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for ScratchFolder {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_folder_is_never_reused() {
        let parent = tempfile::tempdir().unwrap();
        let mut first = ScratchFolder::create(parent.path(), "chaos").unwrap();
        first.keep();
        let kept_path = first.path().to_owned();
        drop(first);
        let second = ScratchFolder::create(parent.path(), "chaos").unwrap();
        assert_ne!(second.path(), kept_path);
        drop(second);
        assert!(kept_path.exists());
    }
}
