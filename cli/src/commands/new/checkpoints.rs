//! Writes the `[checkpoints]` table of a new spec. Its interval is chosen so that checkpoints take
//! about 1% of the job's time.

use convoy_common::limits::MAX_KEPT_CHECKPOINTS;
use convoy_common::script::ScriptReport;

use super::chosen_keys::{ChosenKeys, KEEP_BEST, LOAD_BEST};

/// Enough for a state of 6 GB, which is more than any built-in network has.
const MIN_MINUTES: u64 = 10;
/// A longer interval would risk more work than it saves time.
const MAX_MINUTES: u64 = 60;
/// Training pauses while the state is copied, at about 1 GB/s. This much takes 1% of a minute.
const BYTES_PER_MINUTE: u64 = 600_000_000;
/// AdamW's two f32 moments.
const OPTIMIZER_BYTES_PER_VALUE: u64 = 8;

pub(super) fn for_network() -> String {
    table(MIN_MINUTES) + &keep_best_line(1)
}

/// Keeps as many of the best checkpoints as the script's Trainer does, and at least one, unless
/// there is no metric to rank them by.
pub(super) fn for_script(report: &ScriptReport, chosen: &ChosenKeys) -> String {
    let mut table = table(script_minutes(report));
    if !report.metrics.is_empty() || chosen.has(LOAD_BEST) {
        let count = chosen.get(KEEP_BEST).and_then(|count| count.parse().ok());
        table += &keep_best_line(count.unwrap_or(1).clamp(1, MAX_KEPT_CHECKPOINTS));
    }
    table + &chosen.lines("checkpoints")
}

fn keep_best_line(count: u32) -> String {
    let noun = if count == 1 {
        "checkpoint"
    } else {
        "checkpoints"
    };
    format!("keep_best = {count}   # keeps the best {noun} as well as the latest ones\n")
}

fn table(minutes: u64) -> String {
    format!(
        "[checkpoints]\nfolder = \"checkpoints\"\n\
         every_minutes = {minutes}   # also in the middle of an epoch\n"
    )
}

/// Assumes that one worker copies the whole state.
fn script_minutes(report: &ScriptReport) -> u64 {
    let optimizer_bytes = report
        .trained_values
        .saturating_mul(OPTIMIZER_BYTES_PER_VALUE);
    let state_bytes = report.weight_bytes.saturating_add(optimizer_bytes);
    state_bytes
        .div_ceil(BYTES_PER_MINUTE)
        .clamp(MIN_MINUTES, MAX_MINUTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_state_gets_a_longer_interval() {
        for (values, minutes) in [(25_000_000, 10), (1_000_000_000, 20), (7_000_000_000, 60)] {
            let report = ScriptReport {
                trained_values: values,
                weight_bytes: 4 * values,
                ..ScriptReport::default()
            };
            assert_eq!(for_script(&report, &ChosenKeys::default()), table(minutes));
        }
    }
}
