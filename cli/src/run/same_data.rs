//! A digest by which nodes find out that their copies of the data differ. The job would train on
//! whichever copy is pinned first.

use std::sync::Arc;

use convoy_cleanup::names::INPUTS_FOLDER;
use convoy_cli::display::TransferBar;
use convoy_common::spec::WeightsSource;
use convoy_data::{DataSource, Delivery};
use convoy_inputs::Store;

use super::preflight::Setup;

/// Of the samples and their labels. With `contents` also of all bytes of local data and starting
/// weights; the node's agent then need not read the data again.
pub(super) fn digest(setup: &Setup, contents: bool) -> anyhow::Result<String> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&setup.workload.fingerprint.index_hash);
    if !contents {
        return Ok(hasher.finalize().to_string());
    }
    if let Some(WeightsSource::File(file)) = &setup.spec.model.init
        && file.is_file()
    {
        hasher.update(convoy_files::sha256_of(file)?.as_bytes());
    }
    let as_written = convoy_common::spec::JobSpec::from_json(&setup.spec_json)?;
    let data = DataSource::new(&as_written, &setup.specs_from);
    if data.local_paths().count() == setup.spec.data.files.locations().len() {
        let folder = Store::folder_from_env().unwrap_or_else(|| setup.work_dir.join(INPUTS_FOLDER));
        let (store, bar) = (Store::new(folder, None), TransferBar::start(true));
        let stamps = store.stamps(&data.origin().key());
        let (task, progress) = (setup.workload.task.as_ref(), Arc::clone(bar.progress()));
        let listed = data.list(task, Delivery::InPlace, &store, &stamps, &progress)?;
        stamps.finish();
        for content in listed
            .list
            .entries()
            .filter_map(|(_, entry)| entry.kind.content())
        {
            hasher.update(&content.digest.0);
        }
    }
    Ok(hasher.finalize().to_string())
}
