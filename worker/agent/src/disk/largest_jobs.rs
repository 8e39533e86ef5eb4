//! Names the jobs that take the most space on a full disk. They are measured in the background,
//! because that can take minutes, and the node must stop offering its slots at once.

use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use convoy_common::units::size;

use crate::folders::Folders;
use crate::sync::locked;

const MAX_NAMED_JOBS: usize = 3;
/// The pause between two measurements. Each new result is committed to the cluster state.
const MEASUREMENT_PAUSE: Duration = Duration::from_secs(60);

struct Measurement {
    /// The last result, for people.
    description: Option<String>,
    is_running: bool,
    ended_at: Option<Instant>,
}

static MEASUREMENT: Mutex<Measurement> = Mutex::new(Measurement {
    description: None,
    is_running: false,
    ended_at: None,
});

/// The largest jobs on the disk of `full_folder`, if known. Starts a measurement if one is due.
pub(super) fn describe(folders: &Folders, full_folder: &Path) -> Option<String> {
    let mut last = locked(&MEASUREMENT);
    let is_due = last
        .ended_at
        .is_none_or(|ended_at| ended_at.elapsed() >= MEASUREMENT_PAUSE);
    if is_due && !last.is_running {
        let (folders, full_folder) = (folders.clone(), full_folder.to_owned());
        let thread = std::thread::Builder::new().spawn(move || {
            let description = measure(&folders, &full_folder);
            *locked(&MEASUREMENT) = Measurement {
                description,
                is_running: false,
                ended_at: Some(Instant::now()),
            };
        });
        last.is_running = thread.is_ok();
    }
    last.description.clone()
}

/// Drops the last result, which is outdated once files have been deleted.
pub(crate) fn forget() {
    let mut last = locked(&MEASUREMENT);
    last.description = None;
    last.ended_at = None;
}

fn measure(folders: &Folders, full_folder: &Path) -> Option<String> {
    let (work_dir, log_dir) = folders.roots();
    let sizes = convoy_cleanup::job_sizes(work_dir, log_dir, full_folder);
    let largest = sizes.iter().take(MAX_NAMED_JOBS);
    let names = Vec::from_iter(largest.map(|(job, bytes)| format!("{job} ({})", size(*bytes))));
    (!names.is_empty()).then(|| names.join(", "))
}
