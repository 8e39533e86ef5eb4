//! Compares the files of this machine with those that a node has under the same paths.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use convoy_client::inputs::RemoteStore;
use convoy_common::inputs::InputKind;
use convoy_common::spec::WeightsSource;
use convoy_inputs::{ContentId, FileList, FileMismatches, Store};

use super::Shipment;
use crate::display::TransferBar;

impl Shipment<'_> {
    /// Both sides read what they have not read before.
    pub(super) async fn compare(
        &self,
        kind: InputKind,
        node: &RemoteStore,
    ) -> anyhow::Result<FileMismatches> {
        let bar = TransferBar::start(self.how.plain);
        let progress = bar.progress();
        let id = node
            .scan(&self.spec.to_json()?, kind, &self.network_sources, progress)
            .await?;
        let theirs = node.read_list(id, progress).await?;
        if let (InputKind::Weights, Some(WeightsSource::File(path))) = (kind, &self.spec.model.init)
        {
            drop(bar);
            let path = self.how.folder.join(path);
            let there = contents(&theirs).next().context("it has no such file")?.1;
            let mut difference = FileMismatches::default();
            if self.content_of(kind, &path).await? != there {
                difference.add(&path, "has other content");
            }
            return Ok(difference);
        }
        let stamps = node.read_stamps(theirs.origin().key(), progress).await;
        let ours = self
            .list_data(&Store::for_user(), stamps, progress)
            .await?
            .list;
        Ok(difference(&ours, &theirs))
    }
}

fn contents(list: &FileList) -> impl Iterator<Item = (&Path, ContentId)> {
    list.entries()
        .filter_map(|(_, entry)| Some((entry.name, entry.kind.content()?)))
}

/// By the paths of this machine.
fn difference(ours: &FileList, theirs: &FileList) -> FileMismatches {
    let mut here: BTreeMap<&Path, ContentId> = contents(ours).collect();
    let mut difference = FileMismatches::default();
    for (name, there) in contents(theirs) {
        let path = theirs.origin().location(name, &ours.origin().base);
        match here.remove(&*path) {
            Some(content) if content == there => {}
            Some(_) => difference.add(&path, "has other content"),
            None => difference.add(&path, "is only on the node"),
        }
    }
    here.into_keys()
        .for_each(|path| difference.add(path, "is only here"));
    difference
}
