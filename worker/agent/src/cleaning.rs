//! Deletes this node's files of removed jobs and of *forgotten* jobs, which the coordinators no
//! longer have a record of. Also deletes uploads that never became a job.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use convoy_bucket::{CheckpointBucket, folder_name};
use convoy_checkpoint::{Digest, FolderClaim};
use convoy_cleanup::{CleanupPlan, KeepCheckpoints, OwnershipEvidence, WorkFolder};
use convoy_common::ids::{JobId, StepIndex};
use convoy_common::owner::{Adoption, OwnerToken};
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_wire::parse_job_id;
use prost::Message;

use crate::errors::error_text;
use crate::inputs::LEASE;
use crate::sync::locked;
use crate::worker_process::WorkerContext;

/// No further job is cleaned after this time, so that the client gets a reply before it retries.
const TIME_BUDGET: Duration = Duration::from_secs(1);

/// No further job is cleaned once the reply reaches this size, because heartbeats queue behind it.
const MAX_REPLY_BYTES: usize = 64 << 10;

/// Job ids in one page of the list of work folders.
const MAX_LISTED_JOBS: usize = 500;

/// Serializes the directives, so that no file is counted twice.
static CLEAN_LOCK: Mutex<()> = Mutex::new(());

/// Executes a `Clean` directive and returns the report for the coordinator. Blocks.
pub(crate) fn clean(context: &WorkerContext, directive: &v1::Clean) -> Report {
    let _guard = locked(&CLEAN_LOCK);
    let reply = execute(context, directive);
    Report::Cleaned(v1::Cleaned {
        request: directive.request,
        failure: reply.as_ref().err().map(error_text),
        reply: reply.unwrap_or_default().encode_to_vec(),
    })
}

/// Cleans the directive's jobs in order until the time or size budget runs out. The reply lists
/// the jobs that were handled.
fn execute(context: &WorkerContext, directive: &v1::Clean) -> anyhow::Result<v1::CleanNodeReply> {
    let options = directive.options.clone().unwrap_or_default();
    let mut reply = v1::CleanNodeReply::default();
    // A directive without jobs either frees uploads, or asks for a page of idle jobs' ids.
    if directive.jobs.is_empty() {
        if let Some(idle) = options.uploads_idle_s.map(Duration::from_secs) {
            reply.uploads = Some(free_uploads(
                context,
                &directive.known_inputs,
                idle,
                &options,
            )?);
            return Ok(reply);
        }
        let is_after_cursor = |job: &JobId| job.as_str() > options.list_after.as_str();
        let folders = idle_folders(context, &options, is_after_cursor)?.into_iter();
        let ids: BTreeSet<String> = folders.map(|folder| folder.job.to_string()).collect();
        reply.idle_job_ids = ids.into_iter().take(MAX_LISTED_JOBS).collect();
        return Ok(reply);
    }
    // A job without `known` is forgotten, so only its work folders tell where its files are.
    let mut forgotten = Vec::new();
    if directive.jobs.iter().any(|job| job.known.is_none()) {
        let is_requested = |id: &JobId| directive.jobs.iter().any(|job| job.job_id == id.as_str());
        forgotten = idle_folders(context, &options, is_requested)?;
    }
    let start = Instant::now();
    for job in &directive.jobs {
        reply
            .jobs
            .push(clean_job(context, job, &forgotten, &options));
        if start.elapsed() >= TIME_BUDGET || reply.encoded_len() >= MAX_REPLY_BYTES {
            break;
        }
    }
    Ok(reply)
}

/// Cleans one job's folders, its folder in a bucket, and its inputs.
fn clean_job(
    context: &WorkerContext,
    job: &v1::JobToClean,
    forgotten: &[WorkFolder],
    options: &v1::CleanOptions,
) -> v1::JobFiles {
    let mut files = v1::JobFiles {
        job_id: job.job_id.clone(),
        ..v1::JobFiles::default()
    };
    match cleanup_plans(context, job, forgotten, options) {
        Ok(plans) => {
            for plan in &plans {
                if job.known.is_none() && options.keeps_unfinished && is_unfinished(plan) {
                    files.notes.push(
                        "skipped: it has checkpoints here, but no final one; add --unfinished to \
                         remove them"
                            .to_owned(),
                    );
                    continue;
                }
                clean_folders(plan, options.dry_run, &mut files);
                match clean_bucket(context, job, plan, options.dry_run) {
                    Ok(cleaned) => {
                        files.groups.extend(cleaned.groups);
                        files.notes.extend(cleaned.notes);
                    }
                    Err(error) => files.errors.push(error_text(&error)),
                }
            }
        }
        Err(error) => files.errors.push(error_text(&error)),
    }
    if let Some(known) = &job.known {
        match free_inputs(context, &known.inputs, options.dry_run) {
            Ok(group) => files.groups.extend(group),
            Err(error) => files.errors.push(error_text(&error)),
        }
    }
    files
}

/// Whether the folders of `plan` have checkpoints, of which none is final.
fn is_unfinished(plan: &CleanupPlan) -> bool {
    let keeping_models = CleanupPlan {
        keep: KeepCheckpoints::AllIfFinished,
        ..plan.clone()
    };
    let groups = convoy_cleanup::clean(&keeping_models, true).groups;
    let has = |kind| groups.iter().any(|group| group.kind() == kind);
    has(v1::FileKind::Checkpoints) && !has(v1::FileKind::Model)
}

/// Frees the inputs that no known job uses and that have been idle for `min_idle`. Complete inputs
/// are freed only with `--forgotten`, since they may belong to a forgotten job.
fn free_uploads(
    context: &WorkerContext,
    known: &[Vec<u8>],
    min_idle: Duration,
    options: &v1::CleanOptions,
) -> anyhow::Result<v1::JobFiles> {
    let (store, known) = (&context.store, BTreeSet::from_iter(known));
    let (mut abandoned, mut notes) = (Vec::new(), BTreeSet::new());
    let mut ids = store.claimed_inputs();
    ids.retain(|id| !known.contains(&id.0.to_vec()));
    for id in ids {
        let is_complete = store.is_complete(&id);
        // `None` if the input may be in use. That includes a complete upload used within the last
        // `LEASE`, whose job may be about to be submitted.
        let idle = store
            .idle_time(&id)
            .filter(|idle| !is_complete || *idle >= LEASE);
        let is_old_enough = idle.is_some_and(|idle| idle >= min_idle);
        // An input is freed once it is old enough. If something else keeps it, a note says why.
        // `forgotten_idle_s` is set by `--forgotten`.
        if idle.is_none() && min_idle < LEASE {
            notes.insert("files that may be in use are kept for ten minutes after their last use");
        } else if is_old_enough && is_complete && options.forgotten_idle_s.is_none() {
            notes.insert("complete uploads are kept unless --forgotten is given");
        } else if is_old_enough {
            abandoned.push(id.0.to_vec());
        }
    }
    Ok(v1::JobFiles {
        groups: Vec::from_iter(free_inputs(context, &abandoned, options.dry_run)?),
        notes: notes.into_iter().map(str::to_owned).collect(),
        ..v1::JobFiles::default()
    })
}

/// Frees `inputs`, except for those that are pinned or in use.
fn free_inputs(
    context: &WorkerContext,
    inputs: &[Vec<u8>],
    dry_run: bool,
) -> anyhow::Result<Option<v1::FileGroup>> {
    let ids = inputs
        .iter()
        .map(|id| convoy_common::inputs::Digest::try_from(id.as_slice()));
    let bytes = context
        .store
        .free(&ids.collect::<Result<Vec<_>, _>>()?, dry_run)?;
    Ok((bytes > 0).then(|| v1::FileGroup {
        kind: v1::FileKind::Inputs.into(),
        folder: context.store.folder().display().to_string(),
        bytes,
        ..v1::FileGroup::default()
    }))
}

fn clean_bucket(
    context: &WorkerContext,
    job: &v1::JobToClean,
    plan: &CleanupPlan,
    dry_run: bool,
) -> anyhow::Result<v1::JobFiles> {
    let Some(known) = &job.known else {
        return Ok(v1::JobFiles::default());
    };
    let spec = context.spec(&known.spec_json)?;
    let is_denied = known.is_confined && context.confinement.check_bucket(&spec).is_err();
    if spec.checkpoints.bucket.is_none() || is_denied {
        return Ok(v1::JobFiles::default());
    }
    let folder = folder_name(&plan.job, OwnerToken(known.owner_token));
    let bucket = CheckpointBucket::for_spec(&spec)?;
    bucket.clean(&folder, &plan.keep, plan.deletes_outputs, dry_run)
}

fn clean_folders(plan: &CleanupPlan, dry_run: bool, files: &mut v1::JobFiles) {
    let cleaned = convoy_cleanup::clean(plan, dry_run);
    if !dry_run && cleaned.groups.iter().any(|group| !group.is_kept) {
        tracing::info!(job = %plan.job, "deleted the files of a removed job");
        crate::disk::largest_jobs::forget();
    }
    files.groups.extend(cleaned.groups);
    files.errors.extend(cleaned.errors);
    files.notes.extend(cleaned.notes);
}

/// Lists idle work folders, which may belong to forgotten jobs. Skips those of `convoy run`, which
/// manages them itself.
fn idle_folders(
    context: &WorkerContext,
    options: &v1::CleanOptions,
    filter: impl Fn(&JobId) -> bool,
) -> anyhow::Result<Vec<WorkFolder>> {
    let Some(idle) = options.forgotten_idle_s.map(Duration::from_secs) else {
        return Ok(Vec::new());
    };
    let (work_dir, log_dir) = context.folders.roots();
    let mut folders = WorkFolder::list(work_dir, log_dir, filter)?;
    folders.retain(|folder| !folder.is_run && folder.is_idle_for(idle));
    Ok(folders)
}

fn plan_for_forgotten_job(
    folder: &WorkFolder,
    options: &v1::CleanOptions,
) -> anyhow::Result<CleanupPlan> {
    Ok(CleanupPlan {
        deletes_outputs: options.output_files,
        ..folder.plan(options.models, None)?
    })
}

/// Returns one plan for a job that the coordinators know, or else one per work folder with the
/// job's id.
fn cleanup_plans(
    context: &WorkerContext,
    job: &v1::JobToClean,
    forgotten: &[WorkFolder],
    options: &v1::CleanOptions,
) -> anyhow::Result<Vec<CleanupPlan>> {
    let id = parse_job_id(&job.job_id)?;
    let Some(known) = &job.known else {
        let job_folders = forgotten.iter().filter(|folder| folder.job == id);
        return job_folders
            .map(|folder| plan_for_forgotten_job(folder, options))
            .collect();
    };
    let spec = context.spec(&known.spec_json)?;
    let digests = known
        .weights_sha256
        .iter()
        .map(|bytes| Digest::try_from(bytes.as_slice()));
    let (work_dir, log_dir) = context.folders.roots();
    let token = OwnerToken(known.owner_token);
    // A non-admin's spec may name folders that the job was not allowed to write to, and those must
    // not be cleaned. So a root folder is cleaned only if one of these holds, in the order of the
    // code: (1) the job may have files from an older build, which did not mark their owner; (2) the
    // coordinators recorded checkpoints there; (3) non-admins may write there; (4) a folder there
    // is marked as the job's, or that can't be checked.
    let path_checker = context.confinement.paths();
    let may_hold_files = |root: &PathBuf| {
        let claim = FolderClaim {
            root,
            job: &id,
            token,
            adoption: Adoption::Never,
        };
        let is_below_root = |folder: &String| Path::new(folder).starts_with(root);
        known.adopts_logs
            || known.checkpoint_folders.iter().any(is_below_root)
            || path_checker.may_write(root, &[])
            || !matches!(claim.find(), Ok(None))
    };
    let tensorboard_dir = spec.logging.tensorboard.filter(may_hold_files);
    let checkpoints = Some(spec.checkpoints.folder).filter(may_hold_files);
    Ok(vec![CleanupPlan {
        job: id,
        token: Some(token),
        work_dir: work_dir.to_owned(),
        log_dir: log_dir.map(ToOwned::to_owned),
        tensorboard_dir,
        checkpoints,
        keep: match known.keeps_models {
            true => {
                KeepCheckpoints::FinalAnd(known.kept_steps.iter().copied().map(StepIndex).collect())
            }
            false => KeepCheckpoints::Nothing,
        },
        deletes_outputs: options.output_files,
        owns_unmarked_logs: known.adopts_logs,
        unmarked_checkpoints: OwnershipEvidence::Recorded {
            folders: known.checkpoint_folders.iter().map(Into::into).collect(),
            weights: digests.collect::<Result<_, _>>()?,
        },
    }])
}
