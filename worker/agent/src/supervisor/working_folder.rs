//! Copies the code of a command job into the folder in which the command runs.
//!
//! **Invariant:** the folder is filled only once and never overwritten, because earlier runs of the
//! job may have written files there, and other workers may share it. No link in the job's folder
//! is followed, because the agent also runs this outside the job's sandbox.

use std::ffi::OsStr;
use std::fs::{self};
use std::io::{self};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use convoy_cleanup::OpenFolder;
use convoy_common::command::unchanged_code_unix_s;
use convoy_inputs::write_code_file;

use super::Plan;

/// Creates the working folder atomically, unless it exists already.
pub(crate) fn fill(plan: &Plan) -> anyhow::Result<()> {
    let folder = plan.working_folder();
    if folder.is_dir() {
        return Ok(());
    }
    let temporary = plan.job_folder.join(plan.temporary_name("code"));
    let result = copy_code(plan, &temporary).and_then(|()| publish(&temporary, &folder));
    // The temporary folder remains if the copy failed or another worker published its copy first.
    let _ = fs::remove_dir_all(&temporary);
    if folder.is_dir() {
        return Ok(());
    }
    result.with_context(|| format!("cannot copy the code to {}", folder.display()))
}

/// Moves `temporary` to `folder`, and fails if that exists. If the job has no code files, `folder`
/// is created instead, because a rename would replace an existing empty folder in which another
/// worker's ranks may be running.
fn publish(temporary: &Path, folder: &Path) -> io::Result<()> {
    if fs::read_dir(temporary)?.next().is_none() {
        return fs::create_dir(folder);
    }
    fs::rename(temporary, folder)
}

fn copy_code(plan: &Plan, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    let target = OpenFolder::open(target)?;
    let list = fs::read(&plan.code_list)?;
    let entries = list.split(|byte| *byte == 0);
    // The list's entries are separated by NUL bytes. Each has a digest, a space and a file name.
    for name in entries.filter_map(|entry| entry.splitn(2, |byte| *byte == b' ').nth(1)) {
        let name = Path::new(OsStr::from_bytes(name));
        let bytes = fs::read(plan.code_folder.join(name))?;
        let file = target.with_entry(name, true, |path| write_code_file(path, &bytes))?;
        // Set a special modification time, by which unchanged code files can later be told apart
        // from the job's outputs.
        let marker = Duration::from_secs(unchanged_code_unix_s(name));
        file.set_modified(SystemTime::UNIX_EPOCH + marker)?;
        file.sync_all()?;
    }
    Ok(())
}
