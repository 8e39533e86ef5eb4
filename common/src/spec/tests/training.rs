//! Tests of the job spec's `[training]` table: class balancing and the ranking metric.

use super::*;
use crate::best::RankingMetric;

#[test]
fn class_weights_conflict_with_automatic_weights() {
    let both =
        "epochs = 5\nbalance_classes = \"weights\"\nclass_weights = [1, 1, 1, 1, 1, 1, 1, 1, 1, 2]";
    check(
        &replaced("epochs = 5", both),
        &[
            "19:19 training.balance_classes: training.class_weights already sets the weight of each class",
        ],
    );
}

#[test]
fn ranking_by_lowest_accuracy_is_rejected() {
    let with_keys = |lines: &str| replaced("epochs = 5", &format!("epochs = 5\n{lines}"));
    parse(&with_keys("best_by = \"loss\"")).unwrap();
    check(
        &with_keys("best_is = \"lowest\""),
        &["19:11 training.best_is: can't be \"lowest\" when the best epoch is chosen by accuracy"],
    );
}

#[test]
fn best_by_selects_a_metric_or_lists_the_valid_ones() {
    let spec = |metric: &str| TrainingSpec {
        best_by: Some(metric.to_owned()),
        best_is: BestIs::Lowest,
        ..valid().training
    };
    let task = crate::task::Task::classifier([1, 8, 8], 10);
    let names = crate::metrics::names(&task, vec!["top5".to_owned(), "error".to_owned()]);
    for name in ["error", "loss"] {
        let ranking_metric = RankingMetric::from_spec(&spec(name), &names).unwrap();
        assert_eq!(
            (ranking_metric.metric.as_str(), ranking_metric.direction),
            (name, BestIs::Lowest)
        );
    }
    let error = RankingMetric::from_spec(&spec("f1"), &names)
        .unwrap_err()
        .to_string();
    let expected = "no metric \"f1\"; use one of [\"accuracy\", \"loss\", \"top5\", \"error\"]";
    assert!(error.contains(expected), "{error}");
}

#[test]
fn steps_replace_epochs_and_are_evaluated_ten_times_by_default() {
    let spec = parse(&replaced("epochs = 5", "steps = 95")).unwrap();
    assert_eq!(spec.training.evaluate_every_steps, Some(10));
    assert_eq!(spec.training.epochs, 10);
    assert_eq!(JobSpec::from_json(&spec.to_json().unwrap()).unwrap(), spec);
}

#[test]
fn evaluation_interval_needs_steps() {
    check(
        &replaced("epochs = 5", "epochs = 5\nevaluate_every_steps = 3"),
        &["19:1 training.evaluate_every_steps: only applies to jobs that train by steps"],
    );
}

#[test]
fn more_epochs_lengthen_a_job_that_trains_by_steps() {
    let mut spec = parse(&replaced("epochs = 5", "steps = 95")).unwrap();
    spec.training.set_epochs(30);
    assert_eq!(spec.training.steps, Some(300));
}
