//! Reads ranges of worker logs on behalf of clients. A log's path is derived from the worker's
//! identity alone.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use convoy_cleanup::names::PACKAGES_LOG;
use convoy_common::ids::WorkerRef;
use convoy_common::limits::MAX_LOG_PART_BYTES;

use crate::log_file;

/// The search for the last lines covers at most this many bytes at the end of the log.
const TAIL_BYTES: u64 = 16 << 20;

/// The read size for that search.
const BLOCK_BYTES: usize = 64 << 10;

/// Where to start reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogStart {
    /// At this byte offset, or at the next byte that has not been trimmed.
    Offset(u64),
    /// This many lines before the end.
    LastLines(u32),
}

/// Part of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogPart {
    /// The offset of `bytes` in the log.
    pub(crate) offset: u64,
    /// At most [`MAX_LOG_PART_BYTES`].
    pub(crate) bytes: Vec<u8>,
    /// The length of the whole log.
    pub(crate) length: u64,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LogPartError {
    #[error("no log in {folder}: the worker has not started there yet, or its log was removed")]
    Missing { folder: String },
    #[error("this node has installed no packages for the job, or the log of that was removed")]
    NoInstallation,
    #[error("cannot read {path}: {source}")]
    Read { path: String, source: io::Error },
}

/// Reads part of the log of `worker` below `folder`, the folder of its job's logs.
pub(crate) fn read(
    folder: &Path,
    worker: &WorkerRef,
    log_start: LogStart,
) -> Result<LogPart, LogPartError> {
    let paths = log_file::candidate_paths(folder, worker);
    read_first(&paths, log_start)?.ok_or_else(|| LogPartError::Missing {
        folder: folder.display().to_string(),
    })
}

/// Like [`read`], for the installation of the job's packages.
pub(crate) fn read_of_packages(
    folder: &Path,
    log_start: LogStart,
) -> Result<LogPart, LogPartError> {
    read_first(&[folder.join(PACKAGES_LOG)], log_start)?.ok_or(LogPartError::NoInstallation)
}

/// Reads the first of `paths` that exists.
fn read_first(paths: &[PathBuf], log_start: LogStart) -> Result<Option<LogPart>, LogPartError> {
    for path in paths {
        let read_error = |source| {
            let path = path.display().to_string();
            LogPartError::Read { path, source }
        };
        if let Some(file) = log_file::open_to_read(path).map_err(read_error)? {
            return read_file(file, log_start).map(Some).map_err(read_error);
        }
    }
    Ok(None)
}

fn read_file(mut file: File, log_start: LogStart) -> io::Result<LogPart> {
    let length = file.metadata()?.len();
    let offset = match log_start {
        LogStart::Offset(offset) => offset.min(length),
        LogStart::LastLines(lines) => last_lines_offset(&mut file, length, lines)?,
    };
    // Skip the hole left by trimming.
    let offset = rustix::fs::seek(&file, rustix::fs::SeekFrom::Data(offset)).unwrap_or(length);
    file.seek(SeekFrom::Start(offset))?;
    let mut bytes = Vec::new();
    // Stop at the reported length; the next request gets anything written since.
    let max_bytes = (MAX_LOG_PART_BYTES as u64).min(length - offset);
    file.take(max_bytes).read_to_end(&mut bytes)?;
    Ok(LogPart {
        offset,
        bytes,
        length,
    })
}

/// Finds the offset of the last `lines` lines by scanning backwards. An unterminated last line
/// counts.
fn last_lines_offset(file: &mut File, length: u64, lines: u32) -> io::Result<u64> {
    if lines == 0 {
        return Ok(length);
    }
    let (mut end, mut count) = (length, 0);
    let search_limit = length.saturating_sub(TAIL_BYTES);
    let mut block = vec![0; BLOCK_BYTES];
    while end > search_limit {
        let start = end.saturating_sub(BLOCK_BYTES as u64).max(search_limit);
        file.seek(SeekFrom::Start(start))?;
        let block = &mut block[..usize::try_from(end - start).unwrap_or(BLOCK_BYTES)];
        file.read_exact(block)?;
        for (index, byte) in block.iter().enumerate().rev() {
            let next = start + index as u64 + 1;
            // A trailing newline does not start another line.
            if *byte == b'\n' && next < length {
                count += 1;
                if count == lines {
                    return Ok(next);
                }
            }
        }
        end = start;
    }
    Ok(search_limit)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use convoy_common::ids::{Incarnation, JobId, WorkerId};

    use super::*;

    fn worker(incarnation: u64) -> WorkerRef {
        WorkerRef {
            job: JobId::try_from("toy-1".to_owned()).unwrap(),
            worker: WorkerId(4),
            incarnation: Incarnation(incarnation),
        }
    }

    fn text(folder: &Path, log_start: LogStart) -> String {
        let part = read(folder, &worker(1), log_start).unwrap();
        String::from_utf8(part.bytes).unwrap()
    }

    #[test]
    fn last_lines_are_found_with_and_without_a_trailing_newline() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("worker-4.log");
        let last = |lines| text(folder.path(), LogStart::LastLines(lines));
        fs::write(&file, "one\ntwo\n\nfour\n").unwrap();
        assert_eq!(last(0), "");
        assert_eq!(last(1), "four\n");
        assert_eq!(last(2), "\nfour\n");
        assert_eq!(last(3), "two\n\nfour\n");
        assert_eq!(last(4), last(100));
        fs::write(&file, "one\ntwo").unwrap();
        assert_eq!(last(1), "two");
        fs::write(&file, "").unwrap();
        assert_eq!(last(3), "");
    }

    #[test]
    fn lines_longer_than_a_block_are_found() {
        let folder = tempfile::tempdir().unwrap();
        let long = "x".repeat(3 * BLOCK_BYTES);
        fs::write(
            folder.path().join("worker-4.log"),
            format!("a\n{long}\nb\n"),
        )
        .unwrap();
        let part = read(folder.path(), &worker(1), LogStart::LastLines(2)).unwrap();
        assert_eq!(part.offset, 2);
        assert_eq!(part.bytes.len(), MAX_LOG_PART_BYTES);
    }

    #[test]
    fn parts_concatenate_to_the_log_and_reading_past_the_end_is_empty() {
        let folder = tempfile::tempdir().unwrap();
        let log: Vec<u8> = (0..200_000u32).map(|number| number as u8).collect();
        fs::write(folder.path().join("worker-4.log"), &log).unwrap();
        let mut whole = Vec::new();
        loop {
            let log_start = LogStart::Offset(whole.len() as u64);
            let part = read(folder.path(), &worker(1), log_start).unwrap();
            assert_eq!(part.length, log.len() as u64);
            if part.bytes.is_empty() {
                break;
            }
            whole.extend(part.bytes);
        }
        assert!(whole == log);
        let beyond = read(folder.path(), &worker(1), LogStart::Offset(1 << 40)).unwrap();
        assert_eq!((beyond.offset, beyond.bytes.len()), (200_000, 0));
    }

    #[test]
    fn later_incarnation_has_its_own_log_and_symlinks_are_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        fs::write(folder.join("worker-4.log"), "first").unwrap();
        fs::write(folder.join("worker-4.i7.log"), "later").unwrap();
        assert_eq!(
            read(folder, &worker(7), LogStart::Offset(0)).unwrap().bytes,
            b"later"
        );
        assert_eq!(
            read(folder, &worker(1), LogStart::Offset(0)).unwrap().bytes,
            b"first"
        );
        fs::write(folder.join("secret"), "key").unwrap();
        fs::remove_file(folder.join("worker-4.log")).unwrap();
        std::os::unix::fs::symlink(folder.join("secret"), folder.join("worker-4.log")).unwrap();
        let error = read(folder, &worker(1), LogStart::Offset(0))
            .unwrap_err()
            .to_string();
        assert!(error.contains("no log in"), "{error}");
    }
}
