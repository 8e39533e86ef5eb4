//! Formats the verdicts of `convoy bench nodes`.

use convoy_cli::formatting::one_line;
use convoy_toml_files::baseline::Baseline;

use super::verdict::{MIN_PEERS, Measure, Verdict};
use crate::report::table_with_headers;

/// A table of the nodes, followed by the comparisons that could not be made.
pub(super) fn describe(verdicts: &[Verdict], baseline: Option<&Baseline>) -> String {
    let mut table = table_with_headers(&["node", "GFLOP/s", "best link, GB/s", "verdict"]);
    let mut add_row = |name: &str, gflops: f64, link_gb_s: Option<f64>, verdict: String| {
        let link = link_gb_s.map_or_else(|| "-".to_owned(), |gb_s| format!("{gb_s:.3}"));
        table.add_row([one_line(name), format!("{gflops:.1}"), link, verdict]);
    };
    let is_compared = baseline.is_some() || verdicts.len() >= MIN_PEERS;
    for verdict in verdicts {
        let text = match verdict.is_weak() {
            true => format!("weak: {}", verdict.summary()),
            false if is_compared => "ok".to_owned(),
            false => "not compared".to_owned(),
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
    if verdicts.len() < MIN_PEERS {
        text += &format!("\ncompute was not compared with peers, which needs {MIN_PEERS} nodes");
    }
    let links = Measure::Link.values(verdicts.iter().map(|verdict| &verdict.speed));
    if links.len() < MIN_PEERS {
        text += &format!("\nlinks were not compared with peers, which needs {MIN_PEERS} hosts");
    }
    if !links.is_empty() && baseline.is_some_and(|baseline| baseline.link_gb_s.is_none()) {
        text += "\nlinks were not compared with the baseline, which has no link_gb_s";
    }
    text
}
