//! Decides from their speeds which nodes are weak, and which may be drained. Does no I/O.
//!
//! **Invariant:** no node is drained unless a healthy one remains available.

use std::collections::BTreeSet;
use std::fmt;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_testbed::statistics::median;
use convoy_toml_files::baseline::Baseline;
use serde::Serialize;

use super::figures::NodeSpeed;

/// Of two nodes, one may as well be unusually fast, and both share their only link.
pub(super) const MIN_PEERS: usize = 3;

/// How much slower than a reference a healthy node may be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Margins {
    pub(super) compute_percent: u32,
    pub(super) link_percent: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Measure {
    Compute,
    Link,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Reference {
    /// The median of all measured nodes.
    Peers,
    Baseline,
}

/// A node is slower than a reference, by more than the margin.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Shortfall {
    pub(super) measure: Measure,
    pub(super) reference: Reference,
    pub(super) percent: f64,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Verdict {
    #[serde(flatten)]
    pub(super) speed: NodeSpeed,
    /// Empty for a healthy node.
    pub(super) shortfalls: Vec<Shortfall>,
}

impl Measure {
    fn node_value(self, speed: &NodeSpeed) -> Option<f64> {
        match self {
            Self::Compute => Some(speed.gflops),
            Self::Link => speed.link_gb_s,
        }
    }

    fn baseline_value(self, baseline: &Baseline) -> Option<f64> {
        match self {
            Self::Compute => Some(baseline.gflops),
            Self::Link => baseline.link_gb_s,
        }
    }

    /// The values of the nodes that have one.
    pub(super) fn values<'s>(self, speeds: impl IntoIterator<Item = &'s NodeSpeed>) -> Vec<f64> {
        let speeds = speeds.into_iter();
        speeds.filter_map(|speed| self.node_value(speed)).collect()
    }

    fn margin_percent(self, margins: Margins) -> f64 {
        match self {
            Self::Compute => margins.compute_percent.into(),
            Self::Link => margins.link_percent.into(),
        }
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = match self.measure {
            Measure::Compute => "it computes",
            Measure::Link => "its best link is",
        };
        let reference = match self.reference {
            Reference::Peers => "its peers",
            Reference::Baseline => "the baseline",
        };
        write!(f, "{subject} {:.0}% slower than {reference}", self.percent)
    }
}

impl Verdict {
    pub(super) fn is_weak(&self) -> bool {
        !self.shortfalls.is_empty()
    }

    pub(super) fn summary(&self) -> String {
        Vec::from_iter(self.shortfalls.iter().map(ToString::to_string)).join("; ")
    }
}

/// A verdict for each of `speeds`, in their order.
pub(super) fn judge(
    speeds: &[NodeSpeed],
    baseline: Option<&Baseline>,
    margins: Margins,
) -> Vec<Verdict> {
    let mut verdicts = Vec::from_iter(speeds.iter().map(|speed| Verdict {
        speed: speed.clone(),
        shortfalls: Vec::new(),
    }));
    for measure in [Measure::Compute, Measure::Link] {
        let values = measure.values(speeds);
        let of_peers = median(&values).filter(|_| values.len() >= MIN_PEERS);
        let of_baseline = baseline.and_then(|baseline| measure.baseline_value(baseline));
        for (reference, expected) in [
            (Reference::Peers, of_peers),
            (Reference::Baseline, of_baseline),
        ] {
            for verdict in &mut verdicts {
                let (Some(value), Some(expected)) = (measure.node_value(&verdict.speed), expected)
                else {
                    continue;
                };
                let percent = 100.0 * (expected - value) / expected;
                if percent > measure.margin_percent(margins) {
                    verdict.shortfalls.push(Shortfall {
                        measure,
                        reference,
                        percent,
                    });
                }
            }
        }
    }
    verdicts
}

/// The median speeds as a baseline, or `None` without nodes.
pub(super) fn median_node(speeds: &[NodeSpeed], hardware: &str) -> Option<Baseline> {
    Some(Baseline {
        hardware: hardware.to_owned(),
        gflops: median(&Measure::Compute.values(speeds))?,
        link_gb_s: median(&Measure::Link.values(speeds)),
    })
}

/// The weak nodes among those that are still `available`. Others keep the reason of their drain.
///
/// # Errors
/// If no healthy node would remain, or too many nodes are weak. A wrong baseline or a busy network
/// is then more likely than so many faults.
pub(super) fn nodes_to_drain<'v>(
    verdicts: &'v [Verdict],
    available: &BTreeSet<&str>,
    max_drained: Option<usize>,
) -> Result<Vec<&'v Verdict>, Diagnostic> {
    let is_available = |verdict: &&Verdict| available.contains(verdict.speed.node.as_str());
    let candidates = verdicts.iter().filter(is_available);
    let (weak, healthy): (Vec<_>, Vec<_>) = candidates.partition(|verdict| verdict.is_weak());
    if weak.is_empty() {
        return Ok(weak);
    }
    if healthy.is_empty() {
        let headline = "no node was drained, because no healthy one would remain";
        let hint = "check the baseline and the margins, or run `convoy drain NODE` yourself";
        return Err(Diagnostic::error(Code::LIMIT_REACHED, headline).hint(hint));
    }
    // By default, the healthy nodes must be the majority.
    let limit = max_drained.unwrap_or(healthy.len() - 1);
    if weak.len() > limit {
        let (weak, all) = (weak.len(), weak.len() + healthy.len());
        let headline = format!("no node was drained, because {weak} of {all} are weak");
        let hint = format!("if the baseline and the margins are right, add --max-drained {weak}");
        return Err(Diagnostic::error(Code::LIMIT_REACHED, headline).hint(hint));
    }
    Ok(weak)
}
