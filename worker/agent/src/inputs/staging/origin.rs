//! Reads a job's input (model, code, weights or data) from somewhere other than a peer node: from
//! its *origin*, the location that the spec names, or from the job's checkpoint bucket. This is
//! needed to *pin* the input (fix its file list), and again if all nodes have lost their copies.

use std::sync::Arc;

use convoy_bucket::{CheckpointBucket, JobFolder, keeps_data_list, keeps_input};
use convoy_client::inputs::run_on_thread;
use convoy_common::inputs::{Digest, InputKind, JobInputOrder};
use convoy_data::DataError;
use convoy_inputs::FileList;

use super::Stager;
use crate::errors::error_text;
use crate::inputs::members::Trust;
use crate::inputs::origins::DataListing;
use crate::inputs::streaming::{RETRY_DELAY, report_denial};

impl Stager<'_> {
    pub(super) async fn pin_locally(&mut self, kind: InputKind) -> anyhow::Result<Digest> {
        let (network, progress) = (self.staged.network.as_deref(), &self.task.progress);
        let order = self.inputs.wait_for_order(self.job, |_| true).await;
        let json = self.trust.mark(self.spec)?;
        let mut listing = DataListing {
            peers: self.inputs.index_peers(&order, &json, progress),
            earlier_list: None,
        };
        if kind == InputKind::Data && keeps_data_list(self.spec) {
            listing.earlier_list = self.earlier_data_list(&order).await?;
        }
        let claim = self
            .inputs
            .pin_locally(self.spec, kind, self.trust, network, listing, progress)
            .await?;
        let id = claim.id();
        self.staged.claims.push(Arc::new(claim));
        Ok(id)
    }

    /// The data file list of the training that this job continues, or the job's own list if it has
    /// trained. Returns `None` unless the job's bucket has that list.
    async fn earlier_data_list(&self, order: &JobInputOrder) -> anyhow::Result<Option<FileList>> {
        if let Some(unix_ms) = order.continued_training_unix_ms {
            let is_related = move |folder: &JobFolder| folder.began_unix_ms == Some(unix_ms);
            return self.find_data_list(is_related, None).await;
        }
        if !order.has_trained {
            return Ok(None);
        }
        // Jobs of other clusters may have the same id, so the list must be the pinned one.
        let Some(pinned) = order.pins.get(&InputKind::Data) else {
            return Ok(None);
        };
        let prefix = format!("{}.", self.job);
        let has_same_id = move |folder: &JobFolder| folder.name.starts_with(&prefix);
        let found = self.find_data_list(has_same_id, Some(*pinned)).await;
        Ok(found.unwrap_or_else(|error| {
            tracing::warn!(job = %self.job, "cannot read the dataset's file list from the bucket: {}", error_text(&error));
            None
        }))
    }

    async fn find_data_list(
        &self,
        is_candidate: impl Fn(&JobFolder) -> bool + Send + 'static,
        required_id: Option<Digest>,
    ) -> anyhow::Result<Option<FileList>> {
        self.check_bucket_access()?;
        let spec = self.spec.clone();
        let job = self.job.clone();
        let download = move || {
            let bucket = CheckpointBucket::for_spec(&spec)?;
            let folders = bucket.list_same_name(&job)?;
            for folder in folders.into_iter().filter(is_candidate) {
                if let Some(list) = bucket.read_data_list(&folder)?
                    && required_id.is_none_or(|id| id == list.id())
                {
                    return Ok(Some(list));
                }
            }
            anyhow::Ok(None)
        };
        run_on_thread(download).await
    }

    fn check_bucket_access(&self) -> anyhow::Result<()> {
        if self.trust == Trust::Confined {
            self.inputs.context.confinement.check_bucket(self.spec)?;
        }
        Ok(())
    }

    /// Like [`Self::pin_locally`], but if the job has trained and access is denied, assumes that
    /// its credentials have expired and retries until they are renewed.
    async fn pin_again(&mut self, kind: InputKind) -> anyhow::Result<Digest> {
        loop {
            let error = match self.pin_locally(kind).await {
                Ok(id) => return Ok(id),
                Err(error) => error,
            };
            let order = self.inputs.wait_for_order(self.job, |_| true).await;
            match error.downcast_ref() {
                Some(DataError::Images(cause))
                    if order.has_trained && cause.is_temporary_denial() =>
                {
                    report_denial(cause, &self.task.progress)?;
                }
                _ => return Err(error),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Puts the input `id` into the store, if the job's bucket has it.
    pub(super) async fn download_from_bucket(
        &self,
        kind: InputKind,
        id: Digest,
    ) -> anyhow::Result<()> {
        if !keeps_input(self.spec, kind) {
            return Ok(());
        }
        self.check_bucket_access()?;
        let progress = Arc::clone(&self.task.progress);
        let _guard = self.inputs.locks.acquire(id, &progress).await?;
        let store = self.inputs.store().clone();
        let spec = self.spec.clone();
        let job = self.job.clone();
        let download = move || {
            let bucket = CheckpointBucket::for_spec(&spec)?;
            let folders = bucket.list_same_name(&job)?;
            bucket.download_input(&folders, &store.claim(id)?, kind.noun(&spec), &progress)
        };
        run_on_thread(download).await.map(drop)
    }

    /// The error for streamed data whose file list is on no node, and could not be created again.
    pub(super) fn lost_objects_error(&self) -> anyhow::Error {
        anyhow::anyhow!(
            "the job's streamed data can't be read or has changed since the job started, and no node still has the original file list. Restore the data and resume the job, or continue with the current data using `convoy fork {}`",
            self.job
        )
    }

    /// Puts the input `id` into the store again, unless its origin has changed.
    pub(super) async fn read_origin_again(
        &mut self,
        kind: InputKind,
        id: Digest,
    ) -> anyhow::Result<()> {
        let is_code = kind == InputKind::Network && self.spec.has_code();
        // Pinning again fills the store, and gives `id` if the origin is unchanged. Otherwise only
        // code can still be rebuilt. The caller checks what the store has afterwards.
        if self.pin_again(kind).await? == id || !is_code {
            return Ok(());
        }
        let inputs = Arc::clone(self.inputs);
        let spec = self.spec.clone();
        let trust = self.trust;
        let progress = Arc::clone(&self.task.progress);
        let claim = run_on_thread(move || inputs.restore_former_code(&spec, trust, id, &progress));
        self.staged.claims.extend(claim.await?.map(Arc::new));
        Ok(())
    }
}
