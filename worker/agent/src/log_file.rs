//! The log file of one worker incarnation (process): creating it, capping its size, and reading its
//! last lines for the exit report.

use std::fs::{File, OpenOptions};
use std::future::pending;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use convoy_common::ids::WorkerRef;
use convoy_common::limits::{MAX_LAST_LINE_BYTES, MAX_LAST_LINES};
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate};
use rustix::io::Errno;
use tokio::time::sleep;

/// How much of a log's end is read: enough for the maximum number of maximum-length lines.
const TAIL_BYTES: u64 = (MAX_LAST_LINES * MAX_LAST_LINE_BYTES) as u64;

/// A log that uses more disk space than this is trimmed to its last `RETAINED_BYTES`.
const MAX_BYTES: u64 = 256 << 20;
const RETAINED_BYTES: u64 = 128 << 20;

/// How often the size is checked: often enough that a worker can't fill the disk in between.
const TRIM_PERIOD: Duration = Duration::from_secs(10);

/// Holes are punched in multiples of this size, which suits every file system's block size.
const BLOCK_BYTES: u64 = 1 << 20;

/// Marks a truncated line.
const ELLIPSIS: &str = "...";

/// A log file. Everything from offset `start` on was written by the current incarnation.
#[derive(Debug)]
pub(crate) struct LogFile {
    pub(crate) path: PathBuf,
    file: File,
    start: u64,
}

impl LogFile {
    /// Creates `worker-<id>.log` in `folder`. If it exists, uses `worker-<id>.i<incarnation>.log`,
    /// which preserves the earlier incarnation's log.
    pub(crate) fn open(folder: &Path, worker: &WorkerRef) -> io::Result<Self> {
        match Self::create(&default_path(folder, worker)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                Self::open_at(incarnation_path(folder, worker))
            }
            created => created,
        }
    }

    /// Fails if `path` exists.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new()
            .append(true)
            .create_new(true)
            .open(path)?;
        Ok(Self {
            path: path.to_owned(),
            file,
            start: 0,
        })
    }

    /// Gives a standby's log the path that [`LogFile::open`] would have chosen for `worker`.
    pub(crate) fn rename(&mut self, folder: &Path, worker: &WorkerRef) -> io::Result<()> {
        let path = Self::open(folder, worker)?.path;
        std::fs::rename(&self.path, &path)?;
        self.path = path;
        Ok(())
    }

    /// Opens `path` for appending.
    pub(crate) fn open_at(path: PathBuf) -> io::Result<Self> {
        let file = OpenOptions::new().append(true).create(true).open(&path)?;
        let start = file.metadata()?.len();
        Ok(Self { path, file, start })
    }

    /// A handle for the worker's stdout or stderr. Handles append, so they don't overwrite each
    /// other.
    pub(crate) fn writer(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// Frees the oldest part whenever the log is too large. Offsets don't change, so readers that
    /// follow the log miss nothing.
    pub(crate) async fn trim_periodically(&self) -> ! {
        loop {
            sleep(TRIM_PERIOD).await;
            if let Err(error) = free_oldest(&self.file, MAX_BYTES, RETAINED_BYTES) {
                let log = self.path.display();
                tracing::warn!(%error, %log, "cannot trim a log, which may fill the disk");
                pending::<!>().await;
            }
        }
    }

    /// The last lines that this incarnation wrote, oldest first, or a note if they can't be read.
    pub(crate) fn last_lines(&self) -> Vec<String> {
        match read_tail(&self.path, self.start) {
            Ok(Some((bytes, starts_mid_line))) => last_lines(&bytes, starts_mid_line),
            Ok(None) => vec![format!("({} no longer exists)", self.path.display())],
            Err(error) => vec![format!("(cannot read {}: {error})", self.path.display())],
        }
    }
}

/// If the file uses more than `max_bytes` on disk, frees all but its last `retained_bytes`.
fn free_oldest(file: &File, max_bytes: u64, retained_bytes: u64) -> io::Result<()> {
    let metadata = file.metadata()?;
    // POSIX counts in blocks of 512 bytes, whatever the file system's are.
    if metadata.blocks() * 512 <= max_bytes {
        return Ok(());
    }
    let hole_bytes = metadata.len().saturating_sub(retained_bytes) / BLOCK_BYTES * BLOCK_BYTES;
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    Ok(fallocate(file, flags, 0, hole_bytes)?)
}

/// The possible paths of the log of `worker`. The first that exists is the right one.
pub(crate) fn candidate_paths(folder: &Path, worker: &WorkerRef) -> [PathBuf; 2] {
    // The first incarnation has only the default path.
    [
        incarnation_path(folder, worker),
        default_path(folder, worker),
    ]
}

/// Opens a log for reading, or returns `None` if it is not a regular file. A worker may replace its
/// log with a symlink, pipe or device at any time, so this neither follows links nor blocks.
///
/// # Errors
/// If it can't be opened.
pub(crate) fn open_to_read(path: &Path) -> io::Result<Option<File>> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    match rustix::fs::open(path, flags, Mode::empty()) {
        Ok(file) => {
            let file = File::from(file);
            // Check the open file, since the path may refer to something else by now.
            Ok(file.metadata()?.is_file().then_some(file))
        }
        // The path is missing, a symlink or a socket.
        Err(Errno::NOENT | Errno::LOOP | Errno::NXIO) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn default_path(folder: &Path, worker: &WorkerRef) -> PathBuf {
    folder.join(format!("worker-{}.log", worker.worker))
}

fn incarnation_path(folder: &Path, worker: &WorkerRef) -> PathBuf {
    let WorkerRef {
        worker,
        incarnation,
        ..
    } = worker;
    folder.join(format!("worker-{worker}.i{incarnation}.log"))
}

/// Returns the end of the file and whether it may start mid-line, or `None` if the file is missing.
fn read_tail(path: &Path, start: u64) -> io::Result<Option<(Vec<u8>, bool)>> {
    let Some(mut file) = open_to_read(path)? else {
        return Ok(None);
    };
    let length = file.metadata()?.len();
    let from = length.saturating_sub(TAIL_BYTES).max(start.min(length));
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    // Bound the read, since another process may still be writing.
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(Some((bytes, from > start)))
}

fn last_lines(bytes: &[u8], starts_mid_line: bool) -> Vec<String> {
    let text = String::from_utf8_lossy(bytes);
    let mut lines: Vec<&str> = text.lines().collect();
    if starts_mid_line && lines.len() > 1 {
        lines.remove(0);
    }
    let skipped = lines.len().saturating_sub(MAX_LAST_LINES);
    lines.into_iter().skip(skipped).map(truncate_line).collect()
}

fn truncate_line(line: &str) -> String {
    if line.len() <= MAX_LAST_LINE_BYTES {
        return line.to_owned();
    }
    let end = line.floor_char_boundary(MAX_LAST_LINE_BYTES - ELLIPSIS.len());
    format!("{}{ELLIPSIS}", &line[..end])
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use convoy_common::ids::{Incarnation, JobId, WorkerId};

    use super::*;
    use crate::log_part::{self, LogStart};

    fn worker(incarnation: u64) -> WorkerRef {
        WorkerRef {
            job: JobId::try_from("toy-1".to_owned()).unwrap(),
            worker: WorkerId(4),
            incarnation: Incarnation(incarnation),
        }
    }

    #[test]
    fn each_incarnation_has_its_own_file() {
        let folder = tempfile::tempdir().unwrap();
        let first = LogFile::open(folder.path(), &worker(1)).unwrap();
        let second = LogFile::open(folder.path(), &worker(2)).unwrap();
        assert_eq!(first.path, folder.path().join("worker-4.log"));
        assert_eq!(second.path, folder.path().join("worker-4.i2.log"));
        first.writer().unwrap().write_all(b"one\n").unwrap();
        second.writer().unwrap().write_all(b"two\n").unwrap();
        assert_eq!(first.last_lines(), ["one"]);
        assert_eq!(second.last_lines(), ["two"]);
    }

    #[test]
    fn only_regular_files_are_opened_as_logs() {
        let folder = tempfile::tempdir().unwrap();
        let path_of = |name: &str| folder.path().join(name);
        std::fs::write(path_of("secret"), "key").unwrap();
        std::os::unix::fs::symlink(path_of("secret"), path_of("link")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(path_of("socket")).unwrap();
        let mode = Mode::from_raw_mode(0o600);
        let pipe = rustix::fs::FileType::Fifo;
        rustix::fs::mknodat(rustix::fs::CWD, path_of("pipe"), pipe, mode, 0).unwrap();
        for name in ["link", "pipe", "socket", "nothing", "."] {
            let opened = open_to_read(&path_of(name)).unwrap();
            assert!(opened.is_none(), "{name}");
        }
        assert!(open_to_read(&path_of("secret")).unwrap().is_some());
    }

    #[test]
    fn last_lines_does_not_block_on_a_log_replaced_by_a_pipe() {
        let folder = tempfile::tempdir().unwrap();
        let log = LogFile::open(folder.path(), &worker(1)).unwrap();
        std::fs::remove_file(&log.path).unwrap();
        let mode = Mode::from_raw_mode(0o600);
        let pipe = rustix::fs::FileType::Fifo;
        rustix::fs::mknodat(rustix::fs::CWD, &log.path, pipe, mode, 0).unwrap();
        let lines = log.last_lines();
        assert!(lines[0].ends_with("no longer exists)"), "{lines:?}");
    }

    #[test]
    fn last_lines_excludes_earlier_incarnations() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("worker-4.log");
        std::fs::write(&path, "earlier\n").unwrap();
        let log = LogFile::open_at(path).unwrap();
        assert!(log.last_lines().is_empty());
        log.writer().unwrap().write_all(b"now\n").unwrap();
        assert_eq!(log.last_lines(), ["now"]);
    }

    #[test]
    fn last_lines_returns_only_the_end_of_a_long_log() {
        let folder = tempfile::tempdir().unwrap();
        let log = LogFile::open(folder.path(), &worker(1)).unwrap();
        let text: String = (0..100_000).map(|line| format!("line {line}\n")).collect();
        log.writer().unwrap().write_all(text.as_bytes()).unwrap();
        let lines = log.last_lines();
        assert_eq!(lines.len(), MAX_LAST_LINES);
        assert_eq!(lines.first().unwrap(), "line 99980");
        assert_eq!(lines.last().unwrap(), "line 99999");
    }

    #[test]
    fn long_log_is_trimmed_and_readers_skip_the_hole() {
        let folder = tempfile::tempdir().unwrap();
        let log = LogFile::open(folder.path(), &worker(1)).unwrap();
        let text = "0123456\n".repeat(1 << 20);
        log.writer().unwrap().write_all(text.as_bytes()).unwrap();
        log.file.sync_all().unwrap();
        free_oldest(&log.file, 16 << 20, 2 << 20).unwrap();
        let read = |log_start| log_part::read(folder.path(), &worker(1), log_start).unwrap();
        assert_eq!(read(LogStart::Offset(0)).offset, 0, "it was short enough");
        free_oldest(&log.file, 4 << 20, 2 << 20).unwrap();
        let part = read(LogStart::Offset(0));
        assert_eq!((part.offset, part.length), (6 << 20, 8 << 20));
        assert!(part.bytes.starts_with(b"0123456\n"));
        assert_eq!(log.last_lines().last().unwrap(), "0123456");
    }

    #[test]
    fn long_lines_are_truncated_and_invalid_utf8_is_replaced() {
        let mut bytes = "ä".repeat(1_000).into_bytes();
        bytes.extend(b"\nbad \xff byte");
        let lines = last_lines(&bytes, false);
        assert_eq!(lines.len(), 2);
        assert!(lines[0].len() <= MAX_LAST_LINE_BYTES && lines[0].ends_with("ä..."));
        assert_eq!(lines[1], "bad \u{fffd} byte");
    }

    #[test]
    fn partial_first_line_is_dropped_unless_it_is_the_only_one() {
        assert_eq!(last_lines(b"rt of a line\nwhole", true), ["whole"]);
        assert_eq!(last_lines(b"rt of a line", true), ["rt of a line"]);
        assert!(last_lines(b"", false).is_empty());
    }
}
