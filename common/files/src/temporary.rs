//! Names temporary files, and cleans up the ones left by killed writers.
//!
//! A writer holds an `flock` on its file, which the kernel releases when the process dies. So a
//! file that can be locked is abandoned, even if the pid was reused. Some mounts (NFS with
//! `nolock`, sshfs) don't show other machines' locks, however. Names therefore contain the boot id,
//! and a file from another boot is only removed once it has not been modified for a day.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{AtFlags, Dir, FlockOperation, Mode, OFlags};
use rustix::io::Errno;

use crate::folder::Folder;

/// Only files with this suffix are ever swept.
const SUFFIX: &str = ".convoy.tmp";

/// Names can collide when containers that share a folder have processes with the same pid.
pub(crate) const MAX_NAME_ATTEMPTS: usize = 100;

/// Holds a random UUID that the kernel generates at each boot (random(4)). Containers on one kernel
/// share it.
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// Hex digits of the boot id in a name. 48 random bits are short, yet unique among a thousand
/// machines.
const BOOT_DIGITS: usize = 12;

/// Used when the boot id can't be read. Never matches the current boot.
const UNKNOWN_BOOT: &str = "unknown";

/// The age at which a file from another boot counts as abandoned; far above any writer's pause or
/// clock skew.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns `.NAME.BOOT-PID-NUMBER.convoy.tmp` with a fresh number.
pub(crate) fn name_for(name: &OsStr) -> OsString {
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    let number = COUNTER.fetch_add(1, Ordering::Relaxed);
    let boot = current_boot_id().unwrap_or(UNKNOWN_BOOT);
    let mut temporary = OsString::from(".");
    temporary.push(name);
    temporary.push(format!(".{boot}-{}-{number}{SUFFIX}", std::process::id()));
    temporary
}

/// Marks a file as being written. May block briefly while a [`sweep`] inspects it.
pub(crate) fn lock(file: &File) {
    // Other errors are ignored: on a file system without locks, a sweep can't get the lock either.
    while rustix::fs::flock(file, FlockOperation::LockExclusive) == Err(Errno::INTR) {}
}

/// Removes abandoned temporary files from `folder`. Best effort: errors must not fail the caller's
/// write.
pub(crate) fn sweep(folder: &Folder) {
    let Ok(entries) = Dir::read_from(folder) else {
        return;
    };
    for entry in entries.flatten() {
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        let Some(boot) = parse_boot_id(name) else {
            continue;
        };
        // Hold the lock across the unlink. A writer that has just created the file gets the lock
        // afterwards, and then checks that the name still exists.
        if let Some(_lock) = lock_if_abandoned(folder, name, boot) {
            let _ = rustix::fs::unlinkat(folder, name, AtFlags::empty());
        }
    }
}

/// The abbreviated boot id, or `None` without /proc.
pub(crate) fn current_boot_id() -> Option<&'static str> {
    static BOOT: LazyLock<Option<String>> = LazyLock::new(|| {
        let id = fs::read_to_string(BOOT_ID_PATH).ok()?;
        let digits: String = id.trim().split('-').collect();
        let boot = digits.get(..BOOT_DIGITS)?;
        is_boot_id(boot).then(|| boot.to_owned())
    });
    BOOT.as_deref()
}

fn is_boot_id(text: &str) -> bool {
    text.len() == BOOT_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// `None` if `name` is not one of our temporary names.
fn parse_boot_id(name: &OsStr) -> Option<&str> {
    let (_, writer) = name
        .to_str()?
        .strip_prefix('.')?
        .strip_suffix(SUFFIX)?
        .rsplit_once('.')?;
    let mut parts = writer.split('-');
    let (boot, pid, number) = (parts.next()?, parts.next()?, parts.next()?);
    pid.parse::<u32>().ok()?;
    number.parse::<u64>().ok()?;
    let is_valid = parts.next().is_none() && (is_boot_id(boot) || boot == UNKNOWN_BOOT);
    is_valid.then_some(boot)
}

/// Locks and returns the file if it is unlocked and, if it comes from another boot, also stale.
fn lock_if_abandoned(folder: &Folder, name: &OsStr, boot: &str) -> Option<File> {
    // Some network file systems only lock files that are open for writing.
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::openat(folder, name, flags, Mode::empty()).ok()?);
    let locks_are_visible = current_boot_id() == Some(boot);
    if !locks_are_visible && !is_stale(&file) {
        return None;
    }
    rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).ok()?;
    Some(file)
}

fn is_stale(file: &File) -> bool {
    let modified = file.metadata().and_then(|metadata| metadata.modified());
    // A modification time in the future, from clock skew, is not stale.
    modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > ABANDONED_AFTER))
}
