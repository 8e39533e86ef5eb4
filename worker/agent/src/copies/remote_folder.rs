//! Lists and reads the files in a job's folder on another node.

use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use convoy_access::grpc::AuthenticatedChannel;
use convoy_cleanup::open_folder::{MAX_ENTRIES, OpenFolder};
use convoy_client::agents;
use convoy_client::inputs::run_on_thread;
use convoy_common::inputs::InputSource;
use convoy_common::output_files::MAX_PATH_BYTES;
use convoy_inputs::Progress;
use convoy_proto::v1;
use convoy_proto::v1::copies_client::CopiesClient;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use super::download::{receive, within_timeout};
use super::job_folder::FileList;
use super::transfer::Transfer;
use crate::worker_process::WorkerContext;

/// Files up to this size take most of their time in round trips and syncs, so several are copied at
/// once. Larger ones would only wait for each other's bandwidth.
const SMALL_FILE_BYTES: u64 = 1 << 20;
const MAX_CONCURRENT_FILES: usize = 16;

#[derive(Clone)]
pub(super) struct RemoteFolder {
    client: CopiesClient<AuthenticatedChannel<Channel>>,
    folder: v1::JobFolder,
}

impl RemoteFolder {
    pub(super) async fn connect(
        context: &WorkerContext,
        source: &InputSource,
        folder: v1::JobFolder,
    ) -> anyhow::Result<Self> {
        let channel = agents::connect(&source.address, context.endpoints.credentials()).await;
        let client = CopiesClient::new(channel.map_err(|reason| anyhow!(reason))?);
        Ok(Self { client, folder })
    }

    pub(super) async fn list(&mut self) -> anyhow::Result<FileList> {
        let response = within_timeout(self.client.list_job_files(self.folder.clone())).await?;
        let mut entries = response.into_inner();
        let mut list = FileList::default();
        loop {
            let next = async {
                match entries.message().await {
                    Err(status) if status.code() == Code::OutOfRange => {
                        list.omission = Some(status.message().to_owned());
                        Ok(None)
                    }
                    entry => entry,
                }
            };
            let Some(file) = within_timeout(next).await? else {
                return Ok(list);
            };
            ensure!(
                list.files.len() < MAX_ENTRIES && file.path.len() <= MAX_PATH_BYTES,
                "the job has too many files to copy, or a file path that is too long"
            );
            let is_expected = self.folder.lists_links || file.link_target.is_empty();
            ensure!(
                is_expected,
                "the node listed a link, which this job can't have"
            );
            list.files.push(file);
        }
    }

    pub(super) async fn read(&mut self, path: &[u8]) -> anyhow::Result<Streaming<v1::SlicePart>> {
        let wanted = v1::JobFileWanted {
            folder: Some(self.folder.clone()),
            path: path.to_vec(),
        };
        Ok(within_timeout(self.client.read_job_file(wanted))
            .await?
            .into_inner())
    }

    /// Copies each file to its target below `root`. Progress counts the bytes, and can cancel.
    pub(super) async fn fetch_all(
        &self,
        root: &Arc<OpenFolder>,
        transfers: Vec<Transfer>,
        progress: &Arc<Progress>,
    ) -> anyhow::Result<()> {
        let fetch = |transfer| {
            self.clone()
                .fetch(Arc::clone(root), transfer, Arc::clone(progress))
        };
        let is_small = |transfer: &Transfer| transfer.file.bytes <= SMALL_FILE_BYTES;
        let (small, large): (Vec<_>, Vec<_>) = transfers.into_iter().partition(is_small);
        let mut running = JoinSet::new();
        for transfer in small {
            if running.len() == MAX_CONCURRENT_FILES
                && let Some(result) = running.join_next().await
            {
                result??;
            }
            running.spawn(fetch(transfer));
        }
        while let Some(result) = running.join_next().await {
            result??;
        }
        for transfer in large {
            fetch(transfer).await?;
        }
        Ok(())
    }

    async fn fetch(
        mut self,
        root: Arc<OpenFolder>,
        transfer: Transfer,
        progress: Arc<Progress>,
    ) -> anyhow::Result<()> {
        let failure = format!("cannot copy {:?}", transfer.target);
        if !transfer.file.link_target.is_empty() {
            let store = move || transfer.store(&root, &mut std::iter::empty());
            return run_on_thread(store).await.context(failure);
        }
        let parts = self.read(&transfer.file.path).await;
        let parts = parts.with_context(|| failure.clone())?;
        let stored = receive(parts, move |parts| {
            let mut parts = parts.take_while(|part| progress.advance(part.len() as u64).is_ok());
            transfer.store(&root, &mut parts)
        });
        stored.await.context(failure)
    }
}
