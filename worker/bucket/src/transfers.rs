//! Uploads and downloads checkpoints. A checkpoint consists of data files (*slices*) and a manifest
//! that lists them. Slices are transferred in parallel and share the connections to the bucket.

use std::io;
use std::path::Path;

use anyhow::{Context, anyhow, bail};
use convoy_checkpoint::{
    CheckpointError, MANIFEST_FILE, Manifest, SliceReader, SliceRecord, verify_slice,
};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_inputs::parallel_map;
use convoy_stores::{Cancellation, MAX_CONNECTIONS, RemoteFile, StoreError, UploadOptions};

use crate::CheckpointBucket;
use crate::listing::{CheckpointName, PROVISIONAL_RECORD};

/// Calls `transfer` for several files at once, each with its share of the connections.
pub(crate) fn for_each_in_parallel<T: Sync, R: Send>(
    files: &[T],
    transfer: impl Fn(&T, usize) -> anyhow::Result<R> + Sync,
) -> anyhow::Result<Vec<R>> {
    let at_once = files.len().clamp(1, MAX_CONNECTIONS);
    let connections = MAX_CONNECTIONS.div_ceil(at_once);
    let transfer_file = |index: usize| transfer(&files[index], connections);
    parallel_map(at_once, files.len(), transfer_file)
}

impl CheckpointBucket {
    /// Uploads the checkpoint in `local` to a job's folder, skipping slices that are already there.
    /// `record` is the job's record, which lists this checkpoint. Fails with a [`CheckpointError`]
    /// if the local copy is damaged, and with any error after `cancellation`.
    pub fn upload(
        &self,
        folder: &str,
        manifest: &Manifest,
        local: &Path,
        record: &[u8],
        cancellation: &Cancellation,
    ) -> anyhow::Result<()> {
        manifest.check().map_err(anyhow::Error::msg)?;
        let checkpoint = CheckpointName::from(manifest);
        let listed = self.folder(folder)?;
        let files = listed.checkpoints.get(&checkpoint);
        let mut missing = Vec::new();
        for slice in &manifest.slices {
            let name = format!("{folder}/{checkpoint}/{}", slice.file);
            // Keep a slice from an earlier attempt if its size is right; otherwise replace it.
            match files.into_iter().flatten().find(|file| file.name == name) {
                Some(file) if file.bytes == Some(slice.bytes) => continue,
                Some(_) => _ = self.writer.delete(&name)?,
                None => {}
            }
            missing.push((name, slice));
        }
        for_each_in_parallel(&missing, |(name, slice), connections| {
            let options = UploadOptions {
                connections,
                cancellation: cancellation.clone(),
            };
            self.upload_slice(name, local, slice, &options)
        })?;
        // Resuming needs the job's record as well as a checkpoint. If the bucket has no regular
        // record yet, store `record` as a provisional one.
        if listed.newest_record().is_none() {
            self.delete(listed.provisional_record.as_slice())?;
            self.put(&format!("{folder}/{PROVISIONAL_RECORD}"), record)?;
        }
        // Write the manifest last, so that its presence means that the checkpoint is complete.
        let json = serde_json::to_vec_pretty(manifest)?;
        self.put(&format!("{folder}/{checkpoint}/{MANIFEST_FILE}"), &json)
    }

    fn upload_slice(
        &self,
        name: &str,
        local: &Path,
        slice: &SliceRecord,
        options: &UploadOptions,
    ) -> anyhow::Result<()> {
        let mut reader = SliceReader::open(local, slice)?;
        match self.writer.create(name, &mut reader, slice.bytes, options) {
            // Reading the local slice failed: return the underlying `CheckpointError`.
            Err(StoreError::Sink { source, .. }) => {
                Err(source.downcast::<CheckpointError>()?.into())
            }
            result => Ok(result?),
        }
    }

    /// Downloads and verifies a checkpoint's slices. They may be in the folder of any job of the
    /// same name, since a job inherits the checkpoints of the one that it continues.
    pub fn download(&self, manifest: &Manifest, local: &Path) -> anyhow::Result<()> {
        manifest.check().map_err(anyhow::Error::msg)?;
        let (digest, step) = (CheckpointName::from(manifest).digest, manifest.step);
        let mut result = Err(anyhow!(
            "{} has no checkpoint for step {step}",
            self.reader.address()
        ));
        let folders = self.list_same_name(&manifest.job)?;
        // Try each copy until one succeeds. If all fail, return the last error.
        for source in folders.iter().filter_map(|job| job.find(digest)) {
            result = result.or_else(|_| self.download_from(&source, manifest, local));
        }
        result
    }

    fn download_from(&self, source: &str, manifest: &Manifest, local: &Path) -> anyhow::Result<()> {
        convoy_files::ensure_folder(local)?;
        for_each_in_parallel(&manifest.slices, |slice, connections| {
            let file = RemoteFile {
                name: format!("{source}/{}", slice.file),
                bytes: Some(slice.bytes),
                version: None,
            };
            self.download_file(&file, connections, &local.join(&slice.file))?;
            verify_slice(local, slice)
                .with_context(|| format!("{} is damaged", self.address_of(source)))
        })?;
        Ok(())
    }

    /// Downloads `file` to `path`. The callback of `replace` can only return an I/O error, so a
    /// bucket error is saved separately to avoid reporting it as a disk failure.
    fn download_file(
        &self,
        file: &RemoteFile,
        connections: usize,
        path: &Path,
    ) -> anyhow::Result<()> {
        let mut store_error = None;
        let written = convoy_files::replace(path, |sink| {
            let downloaded = self.reader.download(file, connections, sink);
            downloaded.map_err(|error| {
                store_error = Some(error);
                io::ErrorKind::Other.into()
            })
        });
        match store_error {
            None => Ok(written?),
            Some(StoreError::Changed {
                address,
                difference,
            }) => {
                let headline = format!("{address} is damaged, or was truncated in transit");
                let error = Diagnostic::error(Code::REMOTE_STORE, headline).cause(difference);
                bail!(error.hint("try again"))
            }
            Some(error) => Err(error.into()),
        }
    }
}
