//! Computes a digest with which the nodes of a multi-node run detect that their copies of the data
//! differ. Otherwise the job would train on whichever node's copy is registered first.

use std::path::Path;

use convoy_cleanup::names::INPUTS_FOLDER;
use convoy_cli::display::TransferBar;
use convoy_cli::spec_file::download_store;
use convoy_common::spec::{JobSpec, WeightsSource};
use convoy_common::task::Task;
use convoy_data::{DataSource, Delivery};
use convoy_inputs::{FileList, Store};

use super::preflight::{RunSetup, has_only_remote_data};

/// Hashes the sample index and labels. With `hash_contents`, also hashes the local data files and
/// starting weights; the agent then reuses the cached data hashes.
pub(super) fn digest(setup: &RunSetup, hash_contents: bool) -> anyhow::Result<String> {
    let mut hasher = blake3::Hasher::new();
    let workload = setup.workload.as_ref();
    // Remote data has no local copies to compare, and some nodes may not have opened it.
    if let Some(workload) = workload.filter(|_| !has_only_remote_data(&setup.spec)) {
        hasher.update(&workload.fingerprint.index_hash);
    }
    if !hash_contents || setup.stored.is_some() {
        return Ok(hasher.finalize().to_string());
    }
    if let Some(WeightsSource::File(file)) = &setup.spec.model.init
        && file.is_file()
    {
        hasher.update(convoy_files::sha256_of(file)?.as_bytes());
    }
    let task = workload.and_then(|workload| workload.task.as_ref());
    if let Some(list) = hash_local_data(&setup.spec, task, &setup.work_dir)? {
        for content in list.entries().filter_map(|(_, entry)| entry.kind.content()) {
            hasher.update(&content.digest.0);
        }
    }
    Ok(hasher.finalize().to_string())
}

/// Hashes the data files of `spec`, whose paths must be absolute, and caches the hashes for runs in
/// `work_dir`. Returns `None` if any data are remote, or the spec has none.
pub fn hash_local_data(
    spec: &JobSpec,
    task: Option<&Task>,
    work_dir: &Path,
) -> anyhow::Result<Option<FileList>> {
    if download_store(spec).is_some() {
        return Ok(None);
    }
    let Some(data) = DataSource::new(spec, Path::new("/")) else {
        return Ok(None);
    };
    let folder = Store::folder_from_env().unwrap_or_else(|| work_dir.join(INPUTS_FOLDER));
    let (store, bar) = (Store::new(folder, None), TransferBar::start(true));
    let hash_cache = store.stamps(&data.origin().key());
    let listing = data.list(task, Delivery::InPlace, &store, &hash_cache, bar.progress())?;
    hash_cache.finish();
    Ok(Some(listing.list))
}
