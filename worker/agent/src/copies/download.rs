//! Copies a checkpoint from another node. A checkpoint consists of data files (*slices*) and a
//! manifest that lists their sizes and hashes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use convoy_checkpoint::{Manifest, SliceRecord, receive_slice, write_manifest};
use convoy_client::agents;
use convoy_files::CreateOutcome;
use convoy_proto::v1;
use convoy_proto::v1::copies_client::CopiesClient;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::CheckpointLocation;
use super::verification::verify_slices;
use crate::errors::error_text;
use crate::worker_process::WorkerContext;

/// Timeout for each part of a file. A healthy disk is faster.
const PART_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of received parts that may wait to be written.
const PARTS_AHEAD: usize = 4;

/// Downloads the checkpoint, trying `sources` in order.
pub(super) async fn download(
    context: &WorkerContext,
    location: &CheckpointLocation,
    sources: Vec<v1::CopySource>,
) -> anyhow::Result<()> {
    let folder = location.folder();
    if sources.is_empty() {
        bail!(
            "{} is missing, and no node that has the checkpoint can be reached",
            folder.display()
        );
    }
    let mut failures = Vec::new();
    for source in sources {
        match download_from(context, location, &source).await {
            Ok(()) => return Ok(()),
            Err(error) => failures.push(format!(
                "node {} at {}: {}",
                source.node_id,
                source.address,
                error_text(&error)
            )),
        }
    }
    bail!("could not copy the checkpoint from {}", failures.join("; "))
}

async fn download_from(
    context: &WorkerContext,
    location: &CheckpointLocation,
    source: &v1::CopySource,
) -> anyhow::Result<()> {
    let mut client = CopiesClient::new(
        agents::connect(&source.address, context.endpoints.credentials())
            .await
            .map_err(|reason| anyhow!(reason))?,
    );
    let request = |file: &str| v1::SliceWanted {
        job_id: location.job.to_string(),
        step: location.step.0,
        folder: source.folder.clone(),
        file: file.to_owned(),
        offset: 0,
    };
    // An empty file name requests the manifest.
    let response = client
        .read(request(""))
        .await
        .context("cannot download the manifest")?;
    let json = response.into_inner().message().await?.unwrap_or_default();
    let manifest: Manifest =
        serde_json::from_slice(&json.bytes).context("cannot parse the manifest")?;
    let is_valid = location.matches(&manifest) && manifest.check().is_ok();
    ensure!(
        is_valid,
        "the source node has a different checkpoint from the one requested"
    );
    let folder = location.folder();
    let bytes = manifest.slices.iter().map(|slice| slice.bytes);
    check_space_for_copy(&location.root, bytes.fold(0, u64::saturating_add))?;
    convoy_files::ensure_folder(&folder)?;
    let (mut transfer_result, mut created_files) = (Ok(()), Vec::new());
    for slice in &manifest.slices {
        let path = folder.join(&slice.file);
        let written = match client.read(request(&slice.file)).await {
            Ok(parts) => download_slice(folder.clone(), slice.clone(), parts.into_inner()).await,
            Err(status) => Err(status)
                .with_context(|| format!("cannot download the checkpoint file {}", slice.file)),
        };
        match written {
            Ok(CreateOutcome::New) => created_files.push(path),
            Ok(CreateOutcome::AlreadyExists) => {}
            Err(error) => {
                transfer_result = Err(error);
                break;
            }
        }
    }
    spawn_blocking(move || finish(&folder, &manifest, transfer_result, &created_files)).await?
}

/// Fails unless `bytes` fit on the disk with a reserve to spare. A job can influence the size of
/// its files, and their copy must leave room for other jobs.
pub(super) fn check_space_for_copy(folder: &Path, bytes: u64) -> anyhow::Result<()> {
    let reserve = convoy_files::free_bytes(folder).map_or(0, crate::limits::reserve_bytes);
    crate::disk::check_free_space(folder, bytes.saturating_add(reserve))
}

/// Streams a slice to disk, up to the size recorded in the manifest.
async fn download_slice(
    folder: PathBuf,
    slice: SliceRecord,
    parts: Streaming<v1::SlicePart>,
) -> anyhow::Result<CreateOutcome> {
    receive(parts, move |parts| {
        Ok(receive_slice(&folder, &slice, parts)?)
    })
    .await
}

/// Passes the parts of a file to `write`, which runs on a thread that may block.
pub(super) async fn receive<T: Send + 'static>(
    parts: Streaming<v1::SlicePart>,
    write: impl FnOnce(&mut dyn Iterator<Item = Vec<u8>>) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let (sender, mut received) = mpsc::channel::<Vec<u8>>(PARTS_AHEAD);
    let mut received = std::iter::from_fn(move || received.blocking_recv());
    let writer = spawn_blocking(move || write(&mut received));
    let stream_result = forward_parts(parts, sender).await;
    // A broken stream also makes the writer fail, so the stream's error is reported first.
    let written = writer.await?;
    stream_result?;
    written
}

/// Passes parts on until the stream ends or the writer stops taking them.
async fn forward_parts(
    mut parts: Streaming<v1::SlicePart>,
    writer: mpsc::Sender<Vec<u8>>,
) -> anyhow::Result<()> {
    while let Some(part) = within_timeout(parts.message()).await? {
        if writer.send(part.bytes).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Waits for a response, or for the next message of a streamed response.
pub(super) async fn within_timeout<T>(
    response: impl Future<Output = Result<T, Status>>,
) -> anyhow::Result<T> {
    let stalled = |_| {
        anyhow!(
            "timed out: received nothing for {} s",
            PART_TIMEOUT.as_secs()
        )
    };
    let result = timeout(PART_TIMEOUT, response).await.map_err(stalled)?;
    result.map_err(|status| anyhow!("{}", status.message()))
}

/// Verifies the slices and writes the manifest, which completes the copy. On failure, removes
/// `created_files`.
fn finish(
    folder: &Path,
    manifest: &Manifest,
    transfer_result: anyhow::Result<()>,
    created_files: &[PathBuf],
) -> anyhow::Result<()> {
    let rehash = false;
    let result = transfer_result
        .and_then(|()| verify_slices(folder, &manifest.slices, rehash))
        .and_then(|()| Ok(write_manifest(folder, manifest).map(drop)?));
    if result.is_err() {
        for path in created_files {
            if let Err(error) = fs::remove_file(path) {
                tracing::warn!(%error, path = %path.display(), "cannot remove a partial checkpoint copy");
            }
        }
        // This fails harmlessly if the folder contains other files.
        let _ = fs::remove_dir(folder);
    }
    result
}
