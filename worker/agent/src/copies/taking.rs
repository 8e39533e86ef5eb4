//! Copies a checkpoint from another node.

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
use tonic::Streaming;

use super::Wanted;
use super::verification::verify_slices;
use crate::life::Workplace;

/// For the next part of a file; a disk that takes longer is in trouble.
const PART_LIMIT: Duration = Duration::from_secs(60);
/// Parts that are received before the disk takes them.
const PARTS_AHEAD: usize = 4;

/// Reads the checkpoint from the first of these nodes that has it.
pub(super) async fn take(
    workplace: &Workplace,
    wanted: &Wanted,
    from: Vec<v1::CopySource>,
) -> anyhow::Result<()> {
    let folder = wanted.folder();
    if from.is_empty() {
        bail!(
            "{} is not there, and no node that has the checkpoint can be reached",
            folder.display()
        );
    }
    let mut failures = Vec::new();
    for source in from {
        match take_from(workplace, wanted, &source).await {
            Ok(()) => return Ok(()),
            Err(error) => failures.push(format!(
                "node {} at {}: {error:#}",
                source.node_id, source.address
            )),
        }
    }
    bail!("could not copy the checkpoint from {}", failures.join("; "))
}

async fn take_from(
    workplace: &Workplace,
    wanted: &Wanted,
    source: &v1::CopySource,
) -> anyhow::Result<()> {
    let mut client = CopiesClient::new(
        agents::connect(&source.address, workplace.endpoints.credentials())
            .await
            .map_err(|reason| anyhow!(reason))?,
    );
    let asked = |file: &str| v1::SliceWanted {
        job_id: wanted.job.to_string(),
        step: wanted.step.0,
        folder: source.folder.clone(),
        file: file.to_owned(),
        offset: 0,
    };
    let answer = client.read(asked("")).await.context("no manifest")?;
    let json = answer.into_inner().message().await?.unwrap_or_default();
    let manifest: Manifest = serde_json::from_slice(&json.bytes).context("no manifest")?;
    let is_right = wanted.is_of(&manifest) && manifest.check().is_ok();
    ensure!(is_right, "another checkpoint lies there");
    let folder = wanted.folder();
    let bytes = manifest.slices.iter().map(|slice| slice.bytes).sum();
    crate::disk::check_room(&wanted.root, bytes)?;
    convoy_files::ensure_folder(&folder)?;
    let (mut taken, mut own) = (Ok(()), Vec::new());
    for slice in &manifest.slices {
        let path = folder.join(&slice.file);
        let written = match client.read(asked(&slice.file)).await {
            Ok(parts) => write(folder.clone(), slice.clone(), parts.into_inner()).await,
            Err(status) => Err(status).with_context(|| format!("no slice {}", slice.file)),
        };
        match written {
            Ok(CreateOutcome::New) => own.push(path),
            Ok(CreateOutcome::AlreadyExists) => {}
            Err(error) => {
                taken = Err(error);
                break;
            }
        }
    }
    spawn_blocking(move || finish(&folder, &manifest, taken, &own)).await?
}

/// Writes a slice as it comes, no more of it than the manifest says.
async fn write(
    folder: PathBuf,
    slice: SliceRecord,
    mut parts: Streaming<v1::SlicePart>,
) -> anyhow::Result<CreateOutcome> {
    let (sender, mut received) = mpsc::channel::<Vec<u8>>(PARTS_AHEAD);
    let received = std::iter::from_fn(move || received.blocking_recv());
    let writing = spawn_blocking(move || receive_slice(&folder, &slice, received));
    let mut broken: anyhow::Result<()> = Ok(());
    loop {
        match timeout(PART_LIMIT, parts.message()).await {
            Ok(Ok(Some(part))) => {
                if sender.send(part.bytes).await.is_err() {
                    break;
                }
            }
            Ok(Ok(None)) => break,
            Ok(Err(status)) => {
                broken = Err(status.into());
                break;
            }
            Err(_) => {
                broken = Err(anyhow!("nothing came for {} s", PART_LIMIT.as_secs()));
                break;
            }
        }
    }
    drop(sender);
    let written = writing.await?;
    broken?;
    Ok(written?)
}

/// With all of it there and right, the manifest makes it a checkpoint; else nothing stays of what was written for it.
fn finish(
    folder: &Path,
    manifest: &Manifest,
    taken: anyhow::Result<()>,
    own: &[PathBuf],
) -> anyhow::Result<()> {
    let finished = taken
        .and_then(|()| verify_slices(folder, &manifest.slices, false))
        .and_then(|()| Ok(write_manifest(folder, manifest).map(drop)?));
    if finished.is_err() {
        for path in own {
            if let Err(error) = fs::remove_file(path) {
                tracing::warn!(%error, path = %path.display(), "a part of a copied checkpoint stays");
            }
        }
        // It stays where others have something there.
        let _ = fs::remove_dir(folder);
    }
    finished
}
