//! Brings the files of a command that has moved to this node into its working folder.
//!
//! **Invariant:** a file that the command has written here is renamed if it is replaced, and never
//! deleted. A later change here wins, so the work can be repeated at any time.

use std::path::Path;
use std::sync::Arc;

use convoy_cleanup::{OpenFolder, is_unchanged_code};
use convoy_client::inputs::run_on_thread;
use convoy_common::command::{EarlierFiles, WORKING_FOLDER};
use convoy_common::ids::NodeId;
use convoy_common::output_files::split_drained;
use convoy_inputs::Progress;
use convoy_proto::v1;
use convoy_session::agent::Assignment;

use super::download::check_space_for_copy;
use super::job_files::path_of;
use super::job_folder::{FileList, describe};
use super::remote_folder::RemoteFolder;
use super::transfer::{Transfer, is_earlier_version, note_omission};
use crate::supervisor::{Plan, fill_working_folder};
use crate::worker_process::WorkerContext;

/// The transfer of earlier files for one worker.
pub(crate) struct Restoration<'a> {
    pub(crate) context: &'a WorkerContext,
    pub(crate) assignment: &'a Assignment,
    pub(crate) plan: &'a Plan,
    pub(crate) progress: &'a Arc<Progress>,
}

pub(crate) enum Restored {
    All,
    /// The node that received the files has none of the job, for example because its disk is new.
    CopyIsGone,
}

impl Restoration<'_> {
    pub(crate) async fn run(&self, source: &EarlierFiles) -> anyhow::Result<Restored> {
        let folder = v1::JobFolder {
            job_id: self.assignment.worker.job.to_string(),
            spec_json: self.assignment.spec_json.clone(),
            owner_token: self.assignment.owner.token.0,
            lists_links: !self.assignment.is_confined,
        };
        let mut remote = RemoteFolder::connect(self.context, &source.holder, folder).await?;
        let drained_node = source.drained_node.as_ref();
        let FileList { files, omission } = remote.list().await?;
        if drained_node.is_some() && files.is_empty() && omission.is_none() {
            return Ok(Restored::CopyIsGone);
        }
        let files = files.into_iter();
        let transfers = Vec::from_iter(files.filter_map(|file| select(file, drained_node)));
        if transfers.is_empty() && omission.is_none() {
            return Ok(Restored::All);
        }
        let plan = self.plan.clone();
        let (folder, transfers) = run_on_thread(move || prepare(&plan, transfers)).await?;
        let stage = "fetching the files of its last run";
        self.progress.start_stage(stage, total_bytes(&transfers));
        self.progress.set_source(Some(source.holder.node.clone()));
        remote.fetch_all(&folder, transfers, self.progress).await?;
        self.progress.end_stage();
        if let Some(omission) = omission {
            let worker = &self.assignment.worker;
            tracing::warn!(%worker, omission, "could not fetch all of a command's files");
            let note = move || note_omission(&folder, Path::new(WORKING_FOLDER), &omission);
            run_on_thread(note).await?;
        }
        Ok(Restored::All)
    }
}

/// `None` unless `file` is in the working folder that the holder has from `drained_node`, or in the
/// holder's own if there is no such node.
fn select(file: v1::JobFile, drained_node: Option<&NodeId>) -> Option<Transfer> {
    let (node, target) = split_drained(path_of(&file));
    let is_wanted = node == drained_node.map(|node| node.as_str().as_ref())
        && target.starts_with(WORKING_FOLDER)
        && !is_earlier_version(target);
    let target = target.to_owned();
    is_wanted.then_some(Transfer { file, target })
}

/// Creates the working folder with the job's code, and frees the paths of the needed files'
/// folders. Returns the job's folder and those files.
fn prepare(
    plan: &Plan,
    mut transfers: Vec<Transfer>,
) -> anyhow::Result<(Arc<OpenFolder>, Vec<Transfer>)> {
    fill_working_folder(plan)?;
    let folder = OpenFolder::open(&plan.job_folder)?;
    let is_only_worker = plan.rendezvous.workers == 1;
    transfers.retain(|transfer| is_needed(transfer, &folder, is_only_worker));
    check_space_for_copy(&plan.job_folder, total_bytes(&transfers))?;
    for transfer in &transfers {
        transfer.clear_folders(&folder)?;
    }
    Ok((Arc::new(folder), transfers))
}

fn is_needed(transfer: &Transfer, folder: &OpenFolder, is_only_worker: bool) -> bool {
    let Transfer { file, target } = transfer;
    let metadata = folder.with_entry(target, false, Path::symlink_metadata);
    let (Ok(metadata), Ok(existing)) = (metadata, describe(folder, target)) else {
        return true;
    };
    if metadata.is_dir() || is_unchanged_code(target, &metadata) {
        return true;
    }
    let is_same = existing.link_target == file.link_target
        && existing.bytes == file.bytes
        && (metadata.is_symlink() || existing.modified_unix_s == file.modified_unix_s);
    // `mv` and `cp -p` can give a file an older modification time, but not an older change time.
    // Among several workers, a later change may be only the drain's copy of an older file.
    let was_changed_later = is_only_worker && existing.changed_unix_ms < file.changed_unix_ms;
    !is_same && (was_changed_later || existing.modified_unix_s < file.modified_unix_s)
}

fn total_bytes(transfers: &[Transfer]) -> u64 {
    let sizes = transfers.iter().map(|transfer| transfer.file.bytes);
    sizes.fold(0, u64::saturating_add)
}
