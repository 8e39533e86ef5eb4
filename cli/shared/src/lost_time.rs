//! Formats where a job's time went, and its largest loss with the cure.

use std::time::Duration;

use convoy_common::goodput::Goodput;
use convoy_common::lost_time::LostTimeCause;
use convoy_status::{JobTime, TimePeriod};

use crate::formatting::{duration, one_line, percent_roughly};
use crate::goodput;

/// Smaller shares of a period are omitted.
const MIN_SHOWN_SHARE: f64 = 0.0005;

/// The rows for a table about a job. `goodput` is shown only if the cluster is too old for `time`.
pub fn rows(time: Option<&JobTime>, goodput: Option<Goodput>) -> Vec<(&'static str, String)> {
    let Some(JobTime { whole_job, recent }) = time else {
        let line = goodput.as_ref().and_then(goodput::line);
        return Vec::from_iter(line.map(|line| ("goodput", line)));
    };
    let cause = |period: &TimePeriod| period.largest_loss.clone().map(|loss| loss.cause);
    let mut rows = vec![("productive", line(whole_job))];
    rows.extend(largest_loss(whole_job).map(|line| ("largest loss", line)));
    if recent.seconds < whole_job.seconds {
        rows.push(("last 10 min", line(recent)));
    }
    if cause(recent) != cause(whole_job) {
        rows.extend(largest_loss(recent).map(|line| ("recent loss", line)));
    }
    rows
}

/// The name for people of a cause, which may be from a later release.
pub fn label(name: &str) -> String {
    let mut causes = LostTimeCause::ALL.into_iter();
    match causes.find(|cause| cause.name() == name) {
        Some(cause) => cause.label().to_owned(),
        None => one_line(name),
    }
}

/// Such as `20.0% of 1 min 05 s; lost: waiting for data 70.0%, start-up 10.0%`.
fn line(period: &TimePeriod) -> String {
    let mut lost = Vec::from_iter(&period.lost_seconds);
    lost.retain(|(_, seconds)| **seconds / period.seconds >= MIN_SHOWN_SHARE);
    lost.sort_by(|a, b| b.1.total_cmp(a.1));
    let parts = Vec::from_iter(lost.into_iter().map(|(cause, seconds)| {
        let share = percent_roughly(seconds / period.seconds);
        format!("{} {share}", label(cause))
    }));
    let share = percent_roughly(period.productive_share);
    let productive = format!("{share} of {}", format_seconds(period.seconds));
    match parts.is_empty() {
        true => productive,
        false => format!("{productive}; lost: {}", parts.join(", ")),
    }
}

fn largest_loss(period: &TimePeriod) -> Option<String> {
    let loss = period.largest_loss.as_ref()?;
    let length = format_seconds(*period.lost_seconds.get(&loss.cause)?);
    let (label, cure) = (label(&loss.cause), one_line(&loss.cure));
    Some(format!("{label}, {length}: {cure}"))
}

fn format_seconds(seconds: f64) -> String {
    duration(Duration::try_from_secs_f64(seconds).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use convoy_proto::v1;

    use super::*;

    /// The first of the `lost` causes is the largest.
    fn period(productive_s: u64, lost: &[(&str, u64)]) -> TimePeriod {
        let lost_ms = lost
            .iter()
            .map(|(cause, s)| ((*cause).to_owned(), 1_000 * s));
        TimePeriod::from(v1::TimePeriod {
            productive_ms: 1_000 * productive_s,
            lost_ms: lost_ms.collect(),
            largest_loss: lost.first().map(|(cause, _)| v1::LargestLoss {
                cause: (*cause).to_owned(),
                cure: "fix it".to_owned(),
            }),
        })
    }

    fn text(whole_job: TimePeriod, recent: TimePeriod) -> Vec<String> {
        let rows = rows(Some(&JobTime { whole_job, recent }), None);
        Vec::from_iter(rows.iter().map(|(name, text)| format!("{name} | {text}")))
    }

    #[test]
    fn short_job_shows_one_period_with_its_largest_loss_first() {
        let lost = [("startup", 70), ("data_wait", 10), ("recovery", 0)];
        let expected = [
            "productive | 20.0% of 1 min 40 s; lost: start-up 70.0%, waiting for data 10.0%",
            "largest loss | start-up, 1 min 10 s: fix it",
        ];
        assert_eq!(text(period(20, &lost), period(20, &lost)), expected);
    }

    #[test]
    fn recent_loss_gets_its_own_cure_even_if_its_cause_is_from_a_later_release() {
        let expected = [
            "productive | 100.0% of 50 min 00 s",
            "last 10 min | 75.0% of 10 min 00 s; lost: network 25.0%",
            "recent loss | network, 2 min 30 s: fix it",
        ];
        let recent = period(450, &[("network", 150)]);
        assert_eq!(text(period(3_000, &[]), recent), expected);
    }
}
