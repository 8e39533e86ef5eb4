//! Lists and reads the files in a job's folder on another node.

use anyhow::{anyhow, ensure};
use convoy_access::grpc::AuthenticatedChannel;
use convoy_cleanup::open_folder::MAX_ENTRIES;
use convoy_client::agents;
use convoy_client::inputs::run_on_thread;
use convoy_common::inputs::InputSource;
use convoy_common::output_files::MAX_PATH_BYTES;
use convoy_proto::v1;
use convoy_proto::v1::copies_client::CopiesClient;
use tonic::Streaming;
use tonic::transport::Channel;

use super::download::{receive, within_timeout};
use crate::worker_process::WorkerContext;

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

    pub(super) async fn list(&mut self) -> anyhow::Result<Vec<v1::JobFile>> {
        let response = within_timeout(self.client.list_job_files(self.folder.clone())).await?;
        let mut entries = response.into_inner();
        let mut files = Vec::new();
        while let Some(file) = within_timeout(entries.message()).await? {
            let is_within_limits = files.len() < MAX_ENTRIES && file.path.len() <= MAX_PATH_BYTES;
            ensure!(
                is_within_limits,
                "the job has too many files to copy, or a file path that is too long"
            );
            let is_expected = self.folder.lists_links || file.link_target.is_empty();
            ensure!(
                is_expected,
                "the node listed a link, which this job can't have"
            );
            files.push(file);
        }
        Ok(files)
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

    /// Passes the content of `file` to `store`, on a thread that may block. A link has none.
    pub(super) async fn fetch(
        &mut self,
        file: v1::JobFile,
        store: impl FnOnce(&v1::JobFile, &mut dyn Iterator<Item = Vec<u8>>) -> anyhow::Result<()>
        + Send
        + 'static,
    ) -> anyhow::Result<()> {
        if !file.link_target.is_empty() {
            return run_on_thread(move || store(&file, &mut std::iter::empty())).await;
        }
        let parts = self.read(&file.path).await?;
        receive(parts, move |parts| store(&file, parts)).await
    }
}
