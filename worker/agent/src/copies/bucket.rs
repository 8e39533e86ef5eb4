//! Uploads checkpoints, inputs and this node's files to a job's bucket, and downloads the
//! checkpoints that no node can provide.

use std::collections::BTreeMap;

use anyhow::Context;
use convoy_bucket::{
    CheckpointBucket, FilesUpload, JobFolder, folder_name, keeps_data_list, keeps_input,
};
use convoy_checkpoint::{CheckpointError, Manifest, checkpoint_folder, write_manifest};
use convoy_common::ids::NodeId;
use convoy_common::inputs::{InputKind, Pins};
use convoy_common::owner::OwnerToken;
use convoy_common::spec::JobSpec;
use convoy_inputs::Store;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_stores::Cancellation;
use convoy_wire::inputs::parse_pins;
use convoy_wire::owner::parse_job_owner;
use convoy_wire::{parse_attempt, parse_job_id};

use super::CheckpointLocation;
use crate::errors::error_text;
use crate::folders::checkpoints_claim;
use crate::worker_process::WorkerContext;

/// Carries out the leader's order to bring the job's bucket up to date, and returns the report for
/// the coordinator. Blocks.
pub(crate) fn sync(
    context: &WorkerContext,
    node: &str,
    order: v1::SyncBucket,
    cancellation: &Cancellation,
) -> Report {
    let job_id = order.job_id.clone();
    let synced = try_sync(context, node, order, cancellation);
    Report::BucketSynced(synced.unwrap_or_else(|error| {
        tracing::warn!(job_id, "cannot upload checkpoints: {}", error_text(&error));
        v1::BucketSynced {
            failure: Some(error_text(&error)),
            ..v1::BucketSynced::default()
        }
    }))
}

fn try_sync(
    context: &WorkerContext,
    node: &str,
    mut order: v1::SyncBucket,
    cancellation: &Cancellation,
) -> anyhow::Result<v1::BucketSynced> {
    let (spec, job) = (
        context.spec(&order.spec_json)?,
        parse_job_id(&order.job_id)?,
    );
    let owner = parse_job_owner(order.owner)?;
    if order.is_confined {
        context.confinement.check_bucket(&spec)?;
    }
    let bucket = CheckpointBucket::for_spec(&spec)?;
    let _watch = bucket.watch(cancellation)?;
    let (folder, kept) = (folder_name(&job, owner.token), &order.kept);
    // An order that keeps no checkpoint asks for a check that the bucket can be used.
    if kept.is_empty() {
        bucket.probe()?;
    }
    let pins = parse_pins(&order.inputs)?;
    if let Some(manifest) = order.checkpoint.take() {
        let began = order.began_unix_ms;
        prepare_for_successor(&bucket, &folder, &spec, &pins, began, &context.store)?;
        let manifest = parse_manifest(*manifest)?;
        let root = checkpoints_claim(&spec.checkpoints.folder, &job, owner).find()?;
        let local = root.map(|root| checkpoint_folder(&root, &job, manifest.step));
        let upload = |local| bucket.upload(&folder, &manifest, local, &order.record, cancellation);
        check_upload(local.as_deref().map(upload), &manifest, cancellation)?;
    }
    let (revision, keep_every) = (
        parse_attempt(order.revision.as_ref())?,
        spec.checkpoints.keep_every,
    );
    let uploaded = bucket.commit(&folder, revision, &order.record, kept, keep_every)?;
    let folders = bucket.list_same_name(&job)?;
    // Without a checkpoint there is nothing to continue, and the job should leave nothing behind.
    let has_own_checkpoint = |own: &&JobFolder| own.name == folder && own.last_step().is_some();
    let own = folders.iter().find(has_own_checkpoint);
    if let Some(own) = own.filter(|own| !own.has_final_model()) {
        upload_inputs(&bucket, own, &spec, pins, &context.store, cancellation)?;
    }
    // The checkpoint is stored, so the order has succeeded. Readers notice missing files.
    if own.is_some()
        && let Err(error) = upload_files(context, node, &bucket, &order, owner.token, cancellation)
    {
        tracing::warn!(%job, "{}", error_text(&error));
    }
    Ok(v1::BucketSynced {
        failure: None,
        address: bucket.address_of(&folder),
        uploaded,
        related_jobs: related_jobs(&bucket, &folders, &folder, order.began_unix_ms),
    })
}

/// Passes on only the errors of the bucket. After the others, the leader sees that the step is
/// still missing, and tries other copies. `result` is `None` if this node has no folder of the job.
fn check_upload(
    result: Option<anyhow::Result<()>>,
    manifest: &Manifest,
    cancellation: &Cancellation,
) -> anyhow::Result<()> {
    let job = &manifest.job;
    match result {
        Some(Err(_)) if cancellation.is_cancelled() => {
            tracing::info!(%job, step = manifest.step.0, "cancelled a checkpoint upload to make way for a more urgent one");
        }
        Some(Err(error)) if error.is::<CheckpointError>() => {
            tracing::warn!("{}", error_text(&error))
        }
        Some(result) => result?,
        None => {
            tracing::warn!(%job, "cannot upload a checkpoint: the job has no checkpoint folder on this node")
        }
    }
    Ok(())
}

/// Writes what a later job needs to continue this one on the same data. This must precede the first
/// checkpoint, because the job can be continued as soon as that is in the bucket.
fn prepare_for_successor(
    bucket: &CheckpointBucket,
    folder: &str,
    spec: &JobSpec,
    pins: &Pins,
    began_unix_ms: Option<u64>,
    store: &Store,
) -> anyhow::Result<()> {
    let folder = &bucket.folder(folder)?;
    if let Some(unix_ms) = began_unix_ms {
        bucket.mark_began(folder, unix_ms)?;
    }
    if let Some(id) = pins.get(&InputKind::Data).filter(|_| keeps_data_list(spec)) {
        let uploaded = bucket.upload_data_list(folder, *id, store);
        uploaded.context("cannot upload the dataset's file list")?;
    }
    Ok(())
}

fn upload_inputs(
    bucket: &CheckpointBucket,
    folder: &JobFolder,
    spec: &JobSpec,
    mut pins: Pins,
    store: &Store,
    cancellation: &Cancellation,
) -> anyhow::Result<()> {
    pins.retain(|kind, _| keeps_input(spec, *kind));
    for (kind, id) in pins {
        let uploaded = bucket.upload_input(folder, kind, id, store, cancellation);
        // A cancelled upload is not an error: the leader's next order repeats it.
        if !cancellation.is_cancelled() {
            uploaded.with_context(|| format!("cannot upload the {}", kind.noun(spec)))?;
        }
    }
    Ok(())
}

/// Uploads the job's loss files and output files, if this node has a folder of the job.
fn upload_files(
    context: &WorkerContext,
    node: &str,
    bucket: &CheckpointBucket,
    order: &v1::SyncBucket,
    token: OwnerToken,
    cancellation: &Cancellation,
) -> anyhow::Result<()> {
    let wanted = v1::JobFolder {
        job_id: order.job_id.clone(),
        spec_json: order.spec_json.clone(),
        owner_token: token.0,
        lists_links: false,
    };
    let local = super::find_job_folder(context, &wanted)?;
    let Some((local, step)) = local.as_ref().zip(order.kept.keys().max()) else {
        return Ok(());
    };
    let folder = folder_name(&parse_job_id(&order.job_id)?, token);
    let uploaded = bucket.upload_files(&FilesUpload {
        folder: &folder,
        node: &NodeId::try_from(node.to_owned())?,
        step: *step,
        local,
        cancellation,
    });
    // A cancelled upload is not an error: the leader's next order repeats it.
    if cancellation.is_cancelled() {
        return Ok(());
    }
    if let Some(omission) = uploaded.context("cannot upload the job's files")? {
        tracing::warn!(folder, omission, "could not upload all of a job's files");
    }
    Ok(())
}

/// The other jobs in the bucket that belong to the same training, each with its last step; see
/// [`v1::BucketSynced::related_jobs`].
fn related_jobs(
    bucket: &CheckpointBucket,
    folders: &[JobFolder],
    own_name: &str,
    began_unix_ms: Option<u64>,
) -> BTreeMap<String, u64> {
    let is_related = |other: &&JobFolder| {
        other.name != own_name && began_unix_ms.is_some() && other.began_unix_ms == began_unix_ms
    };
    let last_step = |other: &JobFolder| Some((bucket.address_of(&other.name), other.last_step()?));
    folders
        .iter()
        .filter(is_related)
        .filter_map(last_step)
        .collect()
}

pub(super) async fn download(
    spec: JobSpec,
    location: &CheckpointLocation,
    manifest: v1::Manifest,
) -> anyhow::Result<()> {
    let (manifest, folder) = (parse_manifest(manifest)?, location.folder());
    let bytes = manifest.slices.iter().map(|slice| slice.bytes);
    crate::disk::check_free_space(&location.root, bytes.fold(0, u64::saturating_add))?;
    let download = move || {
        CheckpointBucket::for_spec(&spec)?.download(&manifest, &folder)?;
        write_manifest(&folder, &manifest)?;
        anyhow::Ok(())
    };
    tokio::task::spawn_blocking(download).await?
}

fn parse_manifest(mut manifest: v1::Manifest) -> anyhow::Result<Manifest> {
    manifest.holders.clear();
    convoy_session::parse_manifest(manifest)
}
