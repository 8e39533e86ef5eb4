use std::collections::BTreeMap;

use convoy_common::spec::AllreduceReport;

use super::verdict::{judge, median_node, nodes_to_drain};
use super::*;
use crate::allreduce::nodes::JobResults;

const MARGINS: Margins = Margins {
    compute_percent: 10,
    link_percent: 30,
};

/// Nodes `a`, `b` and so on, with these GFLOP/s and equal links.
fn speeds(gflops: &[f64]) -> Vec<NodeSpeed> {
    let speed = |(name, gflops): (char, &f64)| NodeSpeed {
        node: name.to_string(),
        gflops: *gflops,
        link_gb_s: Some(10.0),
    };
    ('a'..).zip(gflops).map(speed).collect()
}

fn baseline(gflops: f64) -> Baseline {
    Baseline {
        hardware: "CPU".to_owned(),
        gflops,
        link_gb_s: None,
    }
}

fn findings(speeds: &[NodeSpeed], baseline: Option<&Baseline>, margins: Margins) -> Vec<String> {
    let verdicts = judge(speeds, baseline, margins);
    let weak = verdicts.iter().filter(|verdict| verdict.is_weak());
    weak.map(|verdict| format!("{}: {}", verdict.speed.node, verdict.summary()))
        .collect()
}

/// The nodes that are drained with a baseline of 100 GFLOP/s, or `None` if draining is refused.
fn drained(gflops: &[f64], available: &str, max_drained: Option<usize>) -> Option<String> {
    let verdicts = judge(&speeds(gflops), Some(&baseline(100.0)), MARGINS);
    let available = available.split(' ').collect();
    let drained = nodes_to_drain(&verdicts, &available, max_drained).ok()?;
    Some(drained.iter().map(|verdict| &*verdict.speed.node).collect())
}

#[test]
fn of_four_nodes_the_one_that_is_a_fifth_slower_is_weak_unless_the_margin_is_wider() {
    let speeds = speeds(&[104.0, 100.0, 80.0, 100.0]);
    let expected = "c: it computes 20% slower than its peers";
    assert_eq!(findings(&speeds, None, MARGINS), [expected]);
    let wide = Margins {
        compute_percent: 20,
        ..MARGINS
    };
    assert!(findings(&speeds, None, wide).is_empty());
}

#[test]
fn one_fast_node_makes_no_other_weak() {
    for gflops in [&[150.0, 100.0][..], &[150.0, 100.0, 99.0, 98.0]] {
        assert!(findings(&speeds(gflops), None, MARGINS).is_empty());
    }
}

#[test]
fn nodes_that_have_all_become_slow_fall_short_of_their_baseline() {
    let saved = median_node(&speeds(&[100.0, 50.0, 101.0]), "CPU").unwrap();
    assert_eq!((saved.gflops, saved.link_gb_s), (100.0, Some(10.0)));
    let mut later = speeds(&[85.0, 85.0]);
    assert!(findings(&later, None, MARGINS).is_empty());
    later[1].link_gb_s = Some(5.0);
    assert_eq!(
        findings(&later, Some(&saved), MARGINS),
        [
            "a: it computes 15% slower than the baseline",
            "b: it computes 15% slower than the baseline; its best link is 50% slower than the \
             baseline"
        ]
    );
}

#[test]
fn node_is_as_fast_as_its_slowest_worker_and_its_best_link() {
    let compute = |rank, gflops| AllreduceReport::Compute { rank, gflops };
    let link = |ranks, seconds| AllreduceReport::Link {
        ranks,
        bytes: 1_000_000_000,
        seconds,
    };
    let mut job = JobResults {
        node_by_rank: BTreeMap::from_iter((0..).zip(["a", "a", "b", "c"].map(str::to_owned))),
        results: vec![link([0, 2], 0.125), link([0, 3], 1.0), link([2, 3], 1.0)],
    };
    // The first round of rank 2 was disturbed.
    for round in [
        [100.0, 70.0, 5.0, 100.0],
        [100.0, 70.0, 100.0, 100.0],
        [100.0; 4],
    ] {
        job.results
            .extend((0..).zip(round).map(|(rank, gflops)| compute(rank, gflops)));
    }
    assert_eq!(
        findings(&node_speeds(&job).unwrap(), None, MARGINS),
        [
            "a: it computes 30% slower than its peers",
            "c: its best link is 88% slower than its peers"
        ]
    );
}

#[test]
fn weak_nodes_are_drained_only_while_most_are_healthy_or_the_limit_is_raised() {
    let all = "a b c d";
    assert_eq!(
        drained(&[100.0, 80.0, 100.0, 100.0], all, None).unwrap(),
        "b"
    );
    assert_eq!(drained(&[100.0; 4], all, None).unwrap(), "");
    let half = [100.0, 80.0, 80.0, 100.0];
    assert_eq!(drained(&half, all, None), None);
    assert_eq!(drained(&half, all, Some(1)), None);
    assert_eq!(drained(&half, all, Some(2)).unwrap(), "bc");
}

#[test]
fn last_nodes_are_never_drained_and_an_earlier_drain_keeps_its_reason() {
    assert_eq!(drained(&[80.0; 3], "a b c", Some(100)), None);
    // The healthy nodes were lost after the measurement.
    assert_eq!(drained(&[100.0, 100.0, 80.0], "c", Some(100)), None);
    assert_eq!(drained(&[100.0, 100.0, 80.0], "a b", None).unwrap(), "");
}

#[test]
fn nodes_of_different_hardware_are_not_compared() {
    let node = |gpu: &str| v1::NodeView {
        labels: [(GPU_LABEL.to_owned(), gpu.to_owned())].into(),
        ..Default::default()
    };
    assert_eq!(common_hardware(&[node("L4"), node("L4")]).unwrap(), "L4");
    let error = common_hardware(&[node("L4"), node("H100")]).unwrap_err();
    assert!(error.to_string().contains("H100, L4"), "{error}");
}

#[test]
fn saved_baseline_is_rejected_wherever_it_is_truncated() {
    let saved = median_node(&speeds(&[1234.5]), "CPU").unwrap();
    let text = toml::to_string(&saved).unwrap();
    let read = |text: &str| convoy_toml_files::parse::<Baseline>(text.as_bytes(), "base.toml").ok();
    assert_eq!(read(&text), Some(saved));
    for length in 0..text.trim_end().len() {
        assert_eq!(read(&text[..length]), None, "{length} bytes");
    }
}

#[test]
fn comparisons_that_were_not_made_are_named() {
    let describe = |baseline: Option<&Baseline>| {
        let verdicts = judge(&speeds(&[100.0, 95.0]), baseline, MARGINS);
        table::describe(&verdicts, baseline)
    };
    let alone = describe(None);
    assert!(!alone.contains(" ok "), "{alone}");
    assert!(alone.contains("needs 3 nodes"), "{alone}");
    let without_links = describe(Some(&baseline(100.0)));
    assert!(without_links.contains(" ok "), "{without_links}");
    assert!(without_links.contains("no link_gb_s"), "{without_links}");
}
