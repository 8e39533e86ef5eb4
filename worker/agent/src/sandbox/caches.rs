//! Lets a sandboxed job use the node's caches of pretrained models. A sandbox can only read these
//! shared caches, but libraries fail if they can't write to their cache. So each job gets a
//! writable cache in its `HOME`, which starts with symbolic links to the shared entries and
//! receives any further downloads.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use convoy_files::FileError;

/// Limits the number of links, so that a huge cache does not delay the start of a worker.
const MAX_LINKS_PER_FOLDER: usize = 100_000;

/// torch.hub appends to this file, so each job needs its own.
const TRUSTED_REPOSITORIES: &str = "trusted_list";

/// Where a library keeps its downloads.
struct CacheLayout {
    variable: &'static str,
    /// The cache if the variable is not set, relative to `HOME`.
    default: &'static str,
    /// The folders in the cache to which the library adds entries. Children come before their
    /// parents, so that they are created as real folders and not as links.
    growing_folders: &'static [&'static str],
}

const LAYOUTS: [CacheLayout; 2] = [
    CacheLayout {
        variable: "TORCH_HOME",
        default: ".cache/torch",
        growing_folders: &["hub/checkpoints", "hub"],
    },
    CacheLayout {
        variable: "HF_HUB_CACHE",
        default: ".cache/huggingface/hub",
        growing_folders: &[""],
    },
];

/// The path of the job's own cache, relative to `HOME`, that replaces the shared cache named by
/// `variable`. `None` if `variable` does not name a known cache.
pub(super) fn own_folder(variable: &str) -> Option<&'static str> {
    let layout = LAYOUTS.iter().find(|layout| layout.variable == variable)?;
    Some(layout.default)
}

/// Creates the job's caches in `home` and fills them with links to the shared entries.
/// `shared_folder` returns the cache that a variable names, if the agent shares it with sandboxes.
///
/// Call this before any sandbox has access to `home`, because it would follow links that a job had
/// put there.
pub(super) fn link_into(
    home: &Path,
    shared_folder: impl Fn(&str) -> Option<PathBuf>,
) -> Result<(), FileError> {
    for layout in &LAYOUTS {
        let Some(shared) = shared_folder(layout.variable) else {
            continue;
        };
        let own = home.join(layout.default);
        for folder in layout.growing_folders {
            link_entries(&shared.join(folder), &own.join(folder))?;
        }
    }
    Ok(())
}

fn link_entries(shared: &Path, own: &Path) -> Result<(), FileError> {
    convoy_files::ensure_folder(own)?;
    // A cache that can't be read is like an empty one.
    let entries = fs::read_dir(shared).into_iter().flatten().flatten();
    for entry in entries.take(MAX_LINKS_PER_FOLDER) {
        let name = entry.file_name();
        let link = own.join(&name);
        // Don't link to entries that libraries write to. Hidden entries hold their lock files.
        let is_written = name.as_encoded_bytes().starts_with(b".") || name == TRUSTED_REPOSITORIES;
        if !is_written && !link.exists() {
            symlink(entry.path(), &link).map_err(|error| FileError::new("create", &link, error))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hub_cache_has_the_shared_repositories_but_locks_of_its_own() {
        let root = tempfile::tempdir().unwrap();
        let shared = root.path().join("shared");
        for folder in ["models--lab--net/refs", ".locks"] {
            fs::create_dir_all(shared.join(folder)).unwrap();
        }
        let home = root.path().join("home");
        link_into(&home, |name| {
            (name == "HF_HUB_CACHE").then(|| shared.clone())
        })
        .unwrap();
        let own = home.join(".cache/huggingface/hub");
        assert!(own.join("models--lab--net/refs").is_dir());
        assert!(!own.is_symlink() && !own.join(".locks").exists());
        assert!(!home.join(".cache/torch").exists());
    }
}
