//! Brings the files of a command that has moved to this node into its working folder.
//!
//! **Invariant:** a file that the command has written here is replaced only by a newer one, and is
//! then renamed instead of deleted. So the work can be repeated at any time.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use convoy_cleanup::{OpenFolder, is_unchanged_code};
use convoy_client::inputs::run_on_thread;
use convoy_common::command::{EarlierFiles, WORKING_FOLDER};
use convoy_common::ids::NodeId;
use convoy_common::output_files::split_drained;
use convoy_inputs::Progress;
use convoy_proto::v1;
use convoy_session::agent::Assignment;

use super::download::check_space_for_copy;
use super::job_files::{is_earlier_version, path_of, store_file};
use super::remote_folder::RemoteFolder;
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

/// A file of another node, and its path in the job's folder here.
struct Transfer {
    file: v1::JobFile,
    target: PathBuf,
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
        let files = remote.list().await?;
        if drained_node.is_some() && files.is_empty() {
            return Ok(Restored::CopyIsGone);
        }
        let files = files.into_iter();
        let transfers = Vec::from_iter(files.filter_map(|file| Transfer::new(file, drained_node)));
        if transfers.is_empty() {
            return Ok(Restored::All);
        }
        let plan = self.plan.clone();
        let (folder, transfers) = run_on_thread(move || prepare(&plan, transfers)).await?;
        let stage = "fetching the files of its last run";
        self.progress.start_stage(stage, total_bytes(&transfers));
        self.progress.set_source(Some(source.holder.node.clone()));
        for Transfer { file, target } in transfers {
            let failure = format!("cannot copy {target:?}");
            let (folder, progress) = (Arc::clone(&folder), Arc::clone(self.progress));
            let fetch = remote.fetch(file, move |file, parts| {
                let mut parts =
                    parts.take_while(|part| progress.advance(part.len() as u64).is_ok());
                remove_if_unchanged_code(&folder, &target)?;
                store_file(&folder, &target, file, &mut parts)
            });
            fetch.await.context(failure)?;
        }
        self.progress.end_stage();
        Ok(Restored::All)
    }
}

impl Transfer {
    /// `None` unless `file` is in the working folder that the holder has from `drained_node`, or in
    /// the holder's own if there is no such node.
    fn new(file: v1::JobFile, drained_node: Option<&NodeId>) -> Option<Self> {
        let (node, target) = split_drained(path_of(&file));
        let is_wanted = node == drained_node.map(|node| node.as_str().as_ref())
            && target.starts_with(WORKING_FOLDER)
            && !is_earlier_version(target);
        let target = target.to_owned();
        is_wanted.then_some(Self { file, target })
    }

    fn is_needed(&self, folder: &OpenFolder) -> bool {
        let Ok(existing) = folder.with_entry(&self.target, false, Path::symlink_metadata) else {
            return true;
        };
        let modified_unix_s = u64::try_from(existing.mtime()).unwrap_or(0);
        is_unchanged_code(&self.target, &existing) || modified_unix_s < self.file.modified_unix_s
    }
}

/// Creates the working folder with the job's code. Returns the job's folder and the needed files.
fn prepare(
    plan: &Plan,
    mut transfers: Vec<Transfer>,
) -> anyhow::Result<(Arc<OpenFolder>, Vec<Transfer>)> {
    fill_working_folder(plan)?;
    let folder = OpenFolder::open(&plan.job_folder)?;
    transfers.retain(|transfer| transfer.is_needed(&folder));
    check_space_for_copy(&plan.job_folder, total_bytes(&transfers))?;
    Ok((Arc::new(folder), transfers))
}

fn total_bytes(transfers: &[Transfer]) -> u64 {
    let sizes = transfers.iter().map(|transfer| transfer.file.bytes);
    sizes.fold(0, u64::saturating_add)
}

/// The job's code is stored elsewhere too, so the original of an edited file need not be kept.
fn remove_if_unchanged_code(folder: &OpenFolder, target: &Path) -> io::Result<()> {
    // `true` creates the folders that are missing.
    folder.with_entry(target, true, |entry| match entry.symlink_metadata() {
        Ok(existing) if is_unchanged_code(target, &existing) => fs::remove_file(entry),
        Ok(_) | Err(_) => Ok(()),
    })
}
