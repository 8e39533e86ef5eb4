//! Which keys of `[training]` go together.

use super::*;
use crate::best::Best;

#[test]
fn classes_are_weighed_in_one_way_only() {
    let both =
        "epochs = 5\nbalance_classes = \"weights\"\nclass_weights = [1, 1, 1, 1, 1, 1, 1, 1, 1, 2]";
    check(
        &with("epochs = 5", both),
        &[
            "19:19 training.balance_classes: training.class_weights says already how much each class counts",
        ],
    );
}

#[test]
fn low_accuracy_is_never_the_best() {
    let by = |lines: &str| with("epochs = 5", &format!("epochs = 5\n{lines}"));
    parse(&by("best_by = \"loss\"")).unwrap();
    check(
        &by("best_is = \"lowest\""),
        &["19:11 training.best_is: the highest accuracy is the best"],
    );
}

#[test]
fn metric_is_found_by_its_name_or_the_known_ones_are_named() {
    let spec = |by: &str| TrainingSpec {
        best_by: Some(by.to_owned()),
        best_is: BestIs::Lowest,
        ..valid().training
    };
    let task = crate::task::Task::classifier([1, 8, 8], 10);
    let names = crate::metrics::names(&task, vec!["top5".to_owned(), "error".to_owned()]);
    for name in ["error", "loss"] {
        let best = Best::of(&spec(name), &names).unwrap();
        assert_eq!((best.metric.as_str(), best.is), (name, BestIs::Lowest));
    }
    let refused = Best::of(&spec("f1"), &names).unwrap_err().to_string();
    let expected = "no metric \"f1\"; set one of [\"accuracy\", \"loss\", \"top5\", \"error\"]";
    assert!(refused.contains(expected), "{refused}");
}
