//! A member of `convoy bench allreduce` on one machine.

use convoy_torch::DeviceType;
use serde::Deserialize;
use serde_json::json;

use super::arguments::MemberArguments;
use super::{Sums, ring};
use crate::line;

#[derive(Debug, Deserialize)]
struct Turn {
    /// Numbers in the buffer.
    elements: usize,
    /// Timed all-reduces.
    iterations: u64,
    /// All-reduces before them, besides the one that is checked.
    warm_up: u64,
}

/// Serves turns until the input ends.
pub(super) fn serve(member: &MemberArguments) -> anyhow::Result<()> {
    let Some(ring) = ring::join(member)? else {
        return Ok(());
    };
    line::tell(&json!({ "ready": { "version": crate::check::BUILD } }))?;
    while let Some(turn) = line::next::<Turn>()? {
        let mut sums = Sums::new(&ring, DeviceType::Cpu, turn.elements);
        let wrong = sums.check()?;
        sums.time(turn.warm_up)?;
        let seconds = sums.time(turn.iterations)?.as_secs_f64();
        line::tell(&json!({ "seconds": [seconds], "wrong": wrong }))?;
    }
    Ok(())
}
