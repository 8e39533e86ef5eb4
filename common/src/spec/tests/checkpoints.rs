//! Tests of the job spec's `[checkpoints]` table: intervals and retention.

use super::*;

#[test]
fn three_checkpoints_are_kept_by_default() {
    let spec = valid().checkpoints;
    assert_eq!((spec.every_epochs, spec.keep_last), (1, 3));
    assert_eq!(
        (spec.every_steps, spec.keep_every, spec.keep_best),
        (None, None, None)
    );
}

#[test]
fn intervals_and_retention_are_parsed_and_validated() {
    let checkpoints =
        |keys: &str| replaced("\"checkpoints\"\n", &format!("\"checkpoints\"\n{keys}\n"));
    let all = "every_epochs = 2\nevery_steps = 500\nkeep_last = 5\nkeep_every = 10\nkeep_best = 1";
    let spec = parse(&checkpoints(all)).unwrap().checkpoints;
    assert_eq!((spec.every_steps, spec.keep_last), (Some(500), 5));
    assert_eq!((spec.keep_every, spec.keep_best), (Some(10), Some(1)));
    check(
        &checkpoints("every_epochs = 2\nkeep_every = 5"),
        &[
            "40:14 checkpoints.keep_every: 5 is not a multiple of checkpoints.every_epochs, which is 2",
        ],
    );
    check(
        &checkpoints("every_steps = 0\nkeep_last = 0\nkeep_best = 17"),
        &[
            "39:15 checkpoints.every_steps: must be from 1 to 1000000000 (got 0)",
            "40:13 checkpoints.keep_last: must be from 1 to 16 (got 0)",
            "41:13 checkpoints.keep_best: must be from 1 to 16 (got 17)",
        ],
    );
}

#[test]
fn interval_in_minutes_is_a_positive_number_with_or_without_decimals() {
    let with = |value: &str| {
        let keys = format!("\"checkpoints\"\nevery_minutes = {value}\n");
        let spec = parse(&replaced("\"checkpoints\"\n", &keys));
        spec.ok().and_then(|spec| spec.checkpoints.every_minutes)
    };
    assert_eq!(with("10"), Some(10.0));
    assert_eq!(with("0.5"), Some(0.5));
    for invalid in ["0", "-1", "nan", "inf", "'10'"] {
        assert_eq!(with(invalid), None, "{invalid}");
    }
}
