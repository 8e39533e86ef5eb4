//! Verifies and locates the files of a job's model or starting weights, after they were fetched
//! into this node's store.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::bail;
use convoy_client::inputs::run_on_thread;
use convoy_common::inputs::Digest;
use convoy_inputs::{PinnedFiles, Progress, is_plain_name};

use crate::inputs::Inputs;
use crate::inputs::fetching::FetchedInput;

/// Discards the corrupt files of a model or weights, so that they are fetched again. Each worker
/// reads these files in full anyway, so verifying them at every start costs little.
pub(super) async fn discard_if_damaged(
    inputs: &Inputs,
    id: Digest,
    progress: &Arc<Progress>,
) -> anyhow::Result<()> {
    let Some(files) = inputs.pinned_files(id).await? else {
        return Ok(());
    };
    let (store, progress) = (inputs.store().clone(), Arc::clone(progress));
    let check = move || {
        for content in files
            .list()
            .entries()
            .filter_map(|(_, entry)| entry.kind.content())
        {
            store.discard_if_damaged(&content.digest, &progress);
        }
    };
    run_on_thread(check).await;
    Ok(())
}

/// Returns a path to the input's only file, preferably one that ends in its original name.
pub(in crate::inputs) async fn single_file(
    FetchedInput { claim, files }: &FetchedInput,
) -> anyhow::Result<PathBuf> {
    let (claim, files): (_, Arc<PinnedFiles>) = (Arc::clone(claim), Arc::clone(files));
    let link = move || {
        let (Some(entry), None) = (files.list().get(0), files.list().get(1)) else {
            bail!("input {} is not a single file", claim.id().short());
        };
        let link = claim.view(files.list(), Path::new(""))?.join(entry.name);
        // An uploaded list may contain any name, including one that points to another local file.
        if is_plain_name(entry.name) && link.is_file() {
            return Ok(link);
        }
        Ok(files.locate(entry.name)?)
    };
    run_on_thread(link).await
}
