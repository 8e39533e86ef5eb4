//! Lists and reads the files in which a job's workers record their losses, on behalf of clients.
//!
//! **Invariant:** a file is read only if it is a regular file, is named like a loss file, and lies
//! directly in the job's own checkpoint folder. No symlink is followed, since a sandboxed job may
//! write to that folder.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::fd::OwnedFd;
use std::path::Path;

use anyhow::{Context, ensure};
use convoy_common::limits::MAX_LOG_PART_BYTES;
use convoy_proto::v1;
use convoy_replay::losses::is_file_name;
use convoy_wire::owner::parse_job_owner;
use convoy_wire::parse_job_id;
use prost::Message;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::folders::checkpoints_claim;
use crate::log_part::LogPart;
use crate::worker_process::WorkerContext;

/// The files in one page of a listing. Even with the longest names, a page fits into
/// [`MAX_LOG_PART_BYTES`].
const MAX_PAGE_FILES: usize = 200;

/// `NONBLOCK` keeps a FIFO from blocking the call.
const OPEN_FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::NONBLOCK)
    .union(OFlags::CLOEXEC);

/// Returns part of a loss file or, if the request names no file, one page of the list of loss
/// files. Blocks on the file system.
pub(crate) fn read(
    context: &WorkerContext,
    wanted: v1::LossesWanted,
    owner: Option<v1::JobOwner>,
) -> anyhow::Result<LogPart> {
    let spec = context.spec(&wanted.spec_json)?;
    let job = parse_job_id(&wanted.job_id)?;
    let owner = parse_job_owner(owner)?;
    let root = checkpoints_claim(&spec.checkpoints.folder, &job, owner).find()?;
    let folder = root.map(|root| open_folder(&root.join(job.as_str())));
    let part = wanted.part.unwrap_or_default();
    // An empty file name asks for the list, which is empty if the job has no folder.
    let bytes = match (folder.transpose()?.flatten(), part.file.as_str()) {
        (None, "") => Vec::new(),
        (Some(folder), "") => list(&folder, &part.list_after)?.encode_to_vec(),
        (folder, name) => {
            let folder = folder.context("the job has no folder on that node")?;
            read_file(&folder, name, part.offset)
                .with_context(|| format!("cannot read {name:?}"))?
        }
    };
    Ok(LogPart {
        offset: part.offset,
        length: part.offset.saturating_add(bytes.len() as u64),
        bytes,
    })
}

fn open_folder(path: &Path) -> anyhow::Result<Option<OwnedFd>> {
    match rustix::fs::open(path, OPEN_FLAGS | OFlags::DIRECTORY, Mode::empty()) {
        Ok(folder) => Ok(Some(folder)),
        Err(Errno::NOENT) => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot open {}", path.display())),
    }
}

/// Lists the first `MAX_PAGE_FILES` loss files whose names sort after `after`.
fn list(folder: &OwnedFd, after: &str) -> anyhow::Result<v1::LossFiles> {
    let mut page = BTreeMap::new();
    for entry in Dir::read_from(folder)? {
        let entry = entry.context("cannot list the job's folder")?;
        if let Ok(name) = entry.file_name().to_str()
            && is_file_name(name)
            && name > after
            && let Ok(stat) = rustix::fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)
            && FileType::from_raw_mode(stat.st_mode).is_file()
        {
            page.insert(name.to_owned(), stat.st_size.cast_unsigned());
            if page.len() > MAX_PAGE_FILES {
                page.pop_last();
            }
        }
    }
    let file = |(name, bytes)| v1::LossFile { name, bytes };
    let files = page.into_iter().map(file).collect();
    Ok(v1::LossFiles { files })
}

fn read_file(folder: &OwnedFd, name: &str, offset: u64) -> anyhow::Result<Vec<u8>> {
    ensure!(is_file_name(name), "invalid name for a loss file");
    let mut file = File::from(rustix::fs::openat(folder, name, OPEN_FLAGS, Mode::empty())?);
    ensure!(file.metadata()?.is_file(), "it is not a regular file");
    file.seek(SeekFrom::Start(offset))?;
    let mut bytes = Vec::new();
    let mut part = file.take(MAX_LOG_PART_BYTES as u64);
    part.read_to_end(&mut bytes)?;
    Ok(bytes)
}
