//! Human-readable formatting of byte sizes, durations and lists.

use std::time::Duration;

/// Messages list up to this many workers or nodes individually, and count the rest. It is the
/// number of GPUs in a large node.
pub const MAX_LISTED: usize = 8;
/// The shortest run of consecutive ids that is written as a range. Shorter runs are easier to read
/// as a list.
const MIN_RANGE: usize = 5;

/// Formats a size in decimal units: `44.7 MB`.
#[must_use]
pub fn size(bytes: u64) -> String {
    match bytes {
        0..1_000_000 => format!("{:.1} kB", bytes as f64 / 1e3),
        1_000_000..1_000_000_000 => format!("{:.1} MB", bytes as f64 / 1e6),
        _ => format!("{:.1} GB", bytes as f64 / 1e9),
    }
}

/// Formats a duration with at most two units: `9.4 s`, `1 min 05 s`, `3 h 20 min`.
#[must_use]
pub fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0..10 => format!("{:.1} s", duration.as_secs_f64()),
        10..60 => format!("{seconds} s"),
        60..3600 => format!("{} min {:02} s", seconds / 60, seconds % 60),
        _ => format!("{} h {:02} min", seconds / 3600, seconds % 3600 / 60),
    }
}

/// Joins the first [`MAX_LISTED`] items and counts the rest: `a, b and 3 more`.
#[must_use]
pub fn short_list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    join_counted(items.into_iter().map(|item| (item.to_string(), 1)))
}

/// Like [`short_list`], with ranges for consecutive ids: `0-29, 31`.
#[must_use]
pub fn id_ranges(ids: &[u32]) -> String {
    let runs = ids.chunk_by(|previous, next| previous.checked_add(1) == Some(*next));
    join_counted(runs.flat_map(|run| match run {
        [first, .., last] if run.len() >= MIN_RANGE => vec![(format!("{first}-{last}"), run.len())],
        _ => run.iter().map(|id| (id.to_string(), 1)).collect(),
    }))
}

/// Joins the first [`MAX_LISTED`] parts, and counts the items in the rest. Each part is a text and
/// the number of items that it stands for.
fn join_counted(mut parts: impl Iterator<Item = (String, usize)>) -> String {
    let listed = Vec::from_iter(parts.by_ref().take(MAX_LISTED).map(|(text, _)| text)).join(", ");
    match parts.map(|(_, items)| items).sum() {
        0_usize => listed,
        more => format!("{listed} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_ids_become_ranges_and_a_count() {
        assert_eq!(id_ranges(&[0, 1, 2, 3]), "0, 1, 2, 3");
        let ids_where = |keep: fn(&u32) -> bool| id_ranges(&Vec::from_iter((0..256).filter(keep)));
        assert_eq!(ids_where(|id| *id != 254), "0-253, 255");
        assert_eq!(
            ids_where(|id| id % 2 == 0 || *id > 200),
            "0, 2, 4, 6, 8, 10, 12, 14 and 148 more"
        );
    }
}
