//! Compares a job's input files on this machine with those that a node has under the same paths.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use convoy_client::inputs::RemoteStore;
use convoy_common::inputs::InputKind;
use convoy_common::spec::WeightsSource;
use convoy_inputs::{ContentId, FileList, FileMismatches, Store};

use super::Submission;
use crate::display::TransferBar;

impl Submission<'_> {
    /// Returns the files that differ between this machine and `node`. Each side hashes only the
    /// files that it has not hashed before.
    pub(super) async fn compare(
        &self,
        kind: InputKind,
        node: &RemoteStore,
    ) -> anyhow::Result<FileMismatches> {
        let bar = TransferBar::start(self.uploader.plain);
        let progress = bar.progress();
        let id = node
            .scan(&self.spec.to_json()?, kind, &self.network_sources, progress)
            .await?;
        let remote = node.read_list(id, progress).await?;
        if let (InputKind::Weights, Some(WeightsSource::File(path))) = (kind, &self.spec.model.init)
        {
            drop(bar);
            let path = self.uploader.folder.join(path);
            let remote_content = contents(&remote)
                .next()
                .context("the file is missing on the node")?
                .1;
            let mut file_mismatches = FileMismatches::default();
            if self.hash_file(kind, &path).await? != remote_content {
                file_mismatches.add(&path, "has different content");
            }
            return Ok(file_mismatches);
        }
        // Reuse the node's cached hashes (stamps), which also apply here on a shared file system.
        let stamps = node.read_stamps(remote.origin().key(), progress).await;
        let local = self
            .list_data(&Store::for_user(), stamps, progress)
            .await?
            .list;
        Ok(difference(&local, &remote))
    }
}

fn contents(list: &FileList) -> impl Iterator<Item = (&Path, ContentId)> {
    list.entries()
        .filter_map(|(_, entry)| Some((entry.name, entry.kind.content()?)))
}

/// Lists the differing files by their local paths.
fn difference(local: &FileList, remote: &FileList) -> FileMismatches {
    let mut unmatched: BTreeMap<&Path, ContentId> = contents(local).collect();
    let mut file_mismatches = FileMismatches::default();
    for (name, remote_content) in contents(remote) {
        let path = remote.origin().location(name, &local.origin().base);
        match unmatched.remove(&*path) {
            Some(content) if content == remote_content => {}
            Some(_) => file_mismatches.add(&path, "has different content"),
            None => file_mismatches.add(&path, "is only on the node"),
        }
    }
    unmatched
        .into_keys()
        .for_each(|path| file_mismatches.add(path, "is only on this machine"));
    file_mismatches
}
