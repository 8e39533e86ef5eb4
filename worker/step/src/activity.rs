//! Keeps a process-wide *activity*: a short description of what the process is doing right now.
//! `convoy stack` and reports of stalls show it.

use std::borrow::Cow;
use std::sync::Mutex;

/// A `Cow`, so that setting a constant text allocates nothing. The libtorch engine's step must not
/// allocate.
pub type Activity = Cow<'static, str>;

/// Accessed only with `try_lock`: a forked process may inherit it locked, and a lost update does no
/// harm.
static ACTIVITY: Mutex<Activity> = Mutex::new(Cow::Borrowed(""));

/// Limits the sample indexes in an activity, since a batch may have thousands.
const MAX_LISTED_SAMPLES: usize = 32;

/// The current activity, worded to follow "it is", such as "waiting for a batch". Empty if none is
/// set.
#[must_use]
pub fn current() -> String {
    let activity = ACTIVITY.try_lock();
    activity.map(|text| text.to_string()).unwrap_or_default()
}

/// Sets the activity, and returns the previous one.
pub fn replace(activity: Activity) -> Activity {
    match ACTIVITY.try_lock() {
        Ok(mut current) => std::mem::replace(&mut *current, activity),
        Err(_) => Activity::default(),
    }
}

/// Sets `activity` while `work` runs, then restores the previous one.
pub fn during<T>(activity: impl Into<Activity>, work: impl FnOnce() -> T) -> T {
    let previous = replace(activity.into());
    let result = work();
    replace(previous);
    result
}

/// Formats sample indexes, as in "training samples 3, 17, 8".
#[must_use]
pub fn list_samples(is_training: bool, indexes: &[u64]) -> String {
    let split = if is_training {
        "training"
    } else {
        "validation"
    };
    let listed = indexes.iter().take(MAX_LISTED_SAMPLES);
    let listed = Vec::from_iter(listed.map(u64::to_string)).join(", ");
    match indexes.len().saturating_sub(MAX_LISTED_SAMPLES) {
        0 => format!("{split} samples {listed}"),
        more => format!("{split} samples {listed} and {more} more"),
    }
}
