//! Brings what earlier releases left in the agent's folders up to date.

use std::path::{Path, PathBuf};
use std::{fs, io};

use convoy_checkpoint::parse_fallback_root_name;
use convoy_cleanup::names::SPEC_FILE;
use convoy_client::migrations::fetch_network;
use convoy_client::random_u64;
use convoy_files::{create_with_sha256, ensure_folder, sha256_of};
use convoy_inputs::{Claim, Progress};

use crate::spec_file::protect;
use crate::worker_process::WorkerContext;

/// Passes a network file to `import` that was stored outside the input store: in the agent's folder
/// `networks`, or on the coordinators. Blocks.
pub(crate) fn import_network(
    context: &WorkerContext,
    sha256: &str,
    progress: &Progress,
    import: impl FnOnce(&Path) -> anyhow::Result<Claim>,
) -> anyhow::Result<Claim> {
    let local = context.work_dir.join("networks").join(sha256);
    if sha256_of(&local).is_ok_and(|actual| actual == sha256) {
        return import(&local);
    }
    let folder = context.store.folder();
    ensure_folder(folder)?;
    let download = folder.join(format!("network-{:016x}", random_u64()));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    progress.start_stage("fetching the model", 0);
    create_with_sha256(&download, sha256, |file| {
        let write = |part: &[u8]| {
            file.write_all(part)?;
            let advanced = progress.advance(part.len() as u64);
            advanced.map_err(io::Error::other)
        };
        runtime.block_on(fetch_network(&context.endpoints, sha256, write))
    })?;
    let claim = import(&download);
    let _ = fs::remove_file(&download);
    claim
}

/// Restricts spec files that older builds left world-readable. Files of other users are unchanged.
pub(crate) fn protect_specs(work_dir: &Path) {
    for folder in folders_in(work_dir) {
        let name = folder.file_name().and_then(|name| name.to_str());
        // A job whose default folder was taken by another job has its folder one level deeper,
        // inside a *fallback root*.
        let jobs = match name.and_then(parse_fallback_root_name) {
            Some(_) => folders_in(&folder),
            None => vec![folder],
        };
        for job in jobs {
            // Skip other folders, since the work folder may also hold users' data.
            if has_job_name(&job) {
                protect(&job.join(SPEC_FILE));
            }
        }
    }
}

fn has_job_name(folder: &Path) -> bool {
    let name = folder.file_name().unwrap_or_default();
    crate::confinement::is_job_id(&name.to_string_lossy())
}

fn folders_in(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let folders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    folders.map(|entry| entry.path()).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn specs_of_ended_jobs_are_protected_and_other_files_left_alone() {
        let work = tempfile::tempdir().unwrap();
        let folders = ["toy-1", "repeated.00000000000000ab/toy-1", "mine"];
        let specs = folders.map(|folder| work.path().join(folder).join(SPEC_FILE));
        for spec in &specs {
            fs::create_dir_all(spec.parent().unwrap()).unwrap();
            convoy_files::replace(spec, |file| file.write_all(b"{}")).unwrap();
        }
        protect_specs(work.path());
        let modes = specs.map(|spec| spec.metadata().unwrap().permissions().mode() & 0o777);
        assert_eq!(modes, [0o600, 0o600, 0o644]);
    }
}
