//! Copies a command's pinned code into the folder in which it runs.
//!
//! **Invariant:** the folder is filled only once. Earlier runs have written there, and other
//! workers may share it.

use std::ffi::OsStr;
use std::fs::{self};
use std::io::{self};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use convoy_common::command::unchanged_code_unix_s;
use convoy_inputs::write_code_file;

use super::Plan;

/// The folder appears whole or not at all.
pub(super) fn fill(plan: &Plan) -> anyhow::Result<()> {
    let folder = plan.working_folder();
    if folder.is_dir() {
        return Ok(());
    }
    let temporary = plan.job_folder.join(plan.temporary_name("code"));
    let result = copy_code(plan, &temporary).and_then(|()| publish(&temporary, &folder));
    // It is still there if the copy failed, or another worker was faster.
    let _ = fs::remove_dir_all(&temporary);
    if folder.is_dir() {
        return Ok(());
    }
    result.with_context(|| format!("cannot copy the code to {}", folder.display()))
}

/// A rename would replace an empty folder, in which another worker's ranks may be running.
fn publish(temporary: &Path, folder: &Path) -> io::Result<()> {
    if fs::read_dir(temporary)?.next().is_none() {
        return fs::create_dir(folder);
    }
    fs::rename(temporary, folder)
}

fn copy_code(plan: &Plan, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    let list = fs::read(&plan.code_list)?;
    let entries = list.split(|byte| *byte == 0);
    // Each entry has a digest, a space and a name.
    for name in entries.filter_map(|entry| entry.splitn(2, |byte| *byte == b' ').nth(1)) {
        let name = Path::new(OsStr::from_bytes(name));
        let bytes = fs::read(plan.code_folder.join(name))?;
        let file = write_code_file(&target.join(name), &bytes)?;
        let marker = Duration::from_secs(unchanged_code_unix_s(name));
        file.set_modified(SystemTime::UNIX_EPOCH + marker)?;
        file.sync_all()?;
    }
    Ok(())
}
