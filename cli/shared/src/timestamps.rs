//! Formats Unix timestamps and ages for display.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub fn now_unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| u64::try_from(now.as_millis()).unwrap_or(u64::MAX))
}

/// Formats as `2026-11-24T16:49:54Z`, in UTC like the logs.
pub fn utc(unix_ms: u64) -> String {
    /// The end of the year 9999, the latest time that RFC 3339 can represent.
    const MAX_MS: u64 = 253_402_300_799_999;
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(MAX_MS));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// The elapsed time in a single unit: `45 s`, `12 min`, `5 h`, `3 d`.
pub fn age(since_unix_ms: u64, now_unix_ms: u64) -> String {
    let seconds = now_unix_ms.saturating_sub(since_unix_ms) / 1_000;
    let (minutes, hours) = (seconds / 60, seconds / 3_600);
    match (seconds, minutes, hours) {
        (0..120, _, _) => format!("{seconds} s"),
        (_, 0..120, _) => format!("{minutes} min"),
        (_, _, 0..48) => format!("{hours} h"),
        _ => format!("{} d", hours / 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_in_utc() {
        assert_eq!(utc(1_795_452_594_321), "2026-11-23T16:49:54Z");
        assert_eq!(utc(u64::MAX), "9999-12-31T23:59:59Z");
    }

    #[test]
    fn ages_use_a_single_unit() {
        let ages = [0, 119, 120, 7_199, 7_200, 172_799, 172_800];
        let texts = ages.map(|seconds| age(5_000, 5_000 + 1_000 * seconds));
        let expected = ["0 s", "119 s", "2 min", "119 min", "2 h", "47 h", "2 d"];
        assert_eq!(texts, expected);
        assert_eq!(age(5_000, 4_000), "0 s", "clocks differ a little");
    }
}
