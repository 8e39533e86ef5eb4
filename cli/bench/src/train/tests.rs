//! Tests of competitor selection, ratios and tables in `convoy bench train`.

use convoy_common::spec::Reproducibility::{self, Bitwise, Fast};

use super::table::{ratio_to_fast_mode, ratio_to_pytorch, table};
use super::*;

fn outcome(competitor: Competitor, rounds: &[f64]) -> CompetitorResults {
    let mut competitor_results = CompetitorResults::new(competitor);
    for seconds in rounds {
        let result = TurnResult {
            seconds: vec![*seconds; 3],
            wrong: 0,
            loss: Some(2.0),
            parts: None,
            repeated: 0,
        };
        competitor_results.record_turn(vec![result]);
    }
    competitor_results
}

fn convoy(micro_batches: u32, reproducibility: Reproducibility) -> Competitor {
    Competitor::Convoy {
        micro_batches,
        reproducibility,
        dataset: false,
        tls: false,
    }
}

fn pytorch(micro_batches: u32, channels_last: bool) -> Competitor {
    Competitor::Pytorch {
        micro_batches,
        channels_last,
        compiled: false,
        loader_workers: None,
    }
}

fn case(end_to_end: bool) -> BenchCase {
    BenchCase {
        workload: Workload::new(ModelArgument::SmallCnn, None, None, false),
        workers: 1,
        steps: 3,
        end_to_end,
        groups: Vec::new(),
        outcomes: vec![
            outcome(convoy(2, Fast), &[0.010, 0.030]),
            outcome(convoy(2, Bitwise), &[0.011, 0.036]),
            outcome(pytorch(1, false), &[0.005, 0.015]),
            outcome(pytorch(2, false), &[0.020, 0.050]),
            outcome(pytorch(2, true), &[0.016, 0.040]),
        ],
    }
}

#[test]
fn plain_pytorch_and_equal_micro_batches_run_in_both_formats() {
    let modes = [Fast, Bitwise];
    let competitors = step_competitors(&modes, &[2, 8], 2, pytorch_variants(false, false));
    let expected = [
        convoy(1, Fast),
        convoy(1, Bitwise),
        convoy(4, Fast),
        convoy(4, Bitwise),
        pytorch(1, false),
        pytorch(1, true),
        pytorch(4, false),
        pytorch(4, true),
    ];
    assert_eq!(competitors, expected);
    let convoy_only = step_competitors(&[Bitwise], &[2], 1, &[]);
    assert_eq!(convoy_only, [convoy(2, Bitwise)]);
    assert_eq!(
        end_to_end_competitors(&modes, &[2], 1, true).len(),
        2 + 3 * 2
    );
}

#[test]
fn job_of_a_script_is_followed_by_ddp_with_equal_micro_batches() {
    let competitors = script_competitors(&[Bitwise], &[8, 2, 8], 2);
    let counts = Vec::from_iter(competitors.iter().map(Competitor::micro_batches));
    assert_eq!(counts, [1, 1, 1, 4, 4, 4]);
    let labels = Vec::from_iter(competitors[3..].iter().map(Competitor::label));
    let expected = [
        "convoy, bitwise",
        "pytorch, num_workers=0",
        "pytorch, num_workers=1",
    ];
    assert_eq!(labels, expected);
}

#[test]
fn missing_script_is_named() {
    let error = Workload::from_script(Path::new("/nowhere/train.py"), None).unwrap_err();
    assert!(error.to_string().contains("/nowhere/train.py"), "{error}");
}

#[test]
fn ratio_is_to_the_fastest_variant_round_by_round() {
    let case = case(false);
    let equal = ratio_to_pytorch(&case, &case.outcomes[0], Some(2)).unwrap();
    assert!((equal.min - 0.625).abs() < 1e-9 && (equal.max - 0.75).abs() < 1e-9);
    let overall = ratio_to_pytorch(&case, &case.outcomes[0], None).unwrap();
    assert!((overall.median - 2.0).abs() < 1e-9);
    assert_eq!(ratio_to_pytorch(&case, &case.outcomes[2], None), None);
}

#[test]
fn bitwise_is_compared_with_fast_at_equal_micro_batches() {
    let case = case(false);
    let cost = ratio_to_fast_mode(&case, &case.outcomes[1]).unwrap();
    assert!((cost.min - 1.1).abs() < 1e-9 && (cost.max - 1.2).abs() < 1e-9);
    assert_eq!(ratio_to_fast_mode(&case, &case.outcomes[0]), None);
}

#[test]
fn end_to_end_ratio_is_of_images_per_second() {
    let case = case(true);
    let overall = ratio_to_pytorch(&case, &case.outcomes[0], None).unwrap();
    assert!((overall.median - 0.5).abs() < 1e-9);
    assert!(table(&case).contains("images/s"), "{}", table(&case));
}

#[test]
fn step_of_the_slowest_member_counts() {
    let result = |seconds: [f64; 3]| TurnResult {
        seconds: seconds.to_vec(),
        wrong: 0,
        loss: Some(seconds[0]),
        parts: None,
        repeated: 0,
    };
    let mut competitor_results = CompetitorResults::new(convoy(1, Fast));
    competitor_results.record_turn(vec![result([1.0, 3.0, 9.0]), result([3.0, 1.0, 1.0])]);
    assert_eq!(competitor_results.step_seconds, [[3.0, 3.0, 9.0]]);
    assert_eq!(competitor_results.round_seconds, [5.0]);
    assert_eq!(competitor_results.loss, 2.0);
}

#[test]
fn table_shows_each_competitor() {
    let text = table(&case(false));
    for part in [
        "small_cnn, batch 256, 1 worker with one thread each",
        "0.69 [0.62 - 0.75]",
        "pytorch, channels_last",
        "20.00",
    ] {
        assert!(text.contains(part), "{part}:\n{text}");
    }
}

#[test]
fn table_reports_repeated_steps() {
    let mut case = case(false);
    assert!(!table(&case).contains("computed twice"));
    case.outcomes[1].repeated_steps = 2;
    let text = table(&case);
    assert!(text.contains("2 of 6 steps were computed twice"), "{text}");
}
