//! Formats the verdicts of `convoy bench nodes`.

use convoy_cli::formatting::one_line;
use convoy_documents::baseline::Baseline;

use super::verdict::{MIN_PEERS, Measure, Verdict};
use crate::bench::report::table_with_headers;

/// A table of the nodes, followed by the comparisons that could not be made.
pub(super) fn describe(verdicts: &[Verdict], baseline: Option<&Baseline>) -> String {
    let mut table = table_with_headers(&["node", "GFLOP/s", "best link, GB/s", "verdict"]);
    let mut add_row = |name: &str, gflops: f64, link_gb_s: Option<f64>, verdict: String| {
        let link = link_gb_s.map_or_else(|| "-".to_owned(), |gb_s| format!("{gb_s:.3}"));
        table.add_row([one_line(name), format!("{gflops:.1}"), link, verdict]);
    };
    for verdict in verdicts {
        let text = match verdict.is_weak() {
            true => format!("weak: {}", verdict.summary()),
            false => "ok".to_owned(),
        };
        let speed = &verdict.speed;
        add_row(&speed.node, speed.gflops, speed.link_gb_s, text);
    }
    if let Some(baseline) = baseline {
        add_row(
            "(baseline)",
            baseline.gflops,
            baseline.link_gb_s,
            String::new(),
        );
    }
    let mut text = table.to_string();
    for (measure, subject) in [
        (Measure::Compute, "compute was"),
        (Measure::Link, "links were"),
    ] {
        let values = measure.values(verdicts.iter().map(|verdict| &verdict.speed));
        if values.len() < MIN_PEERS {
            text += &format!("\n{subject} not compared with peers, which needs {MIN_PEERS} hosts");
        }
    }
    text
}
