//! Tests of the job spec's optimizer, learning-rate schedule and class weights.

use super::*;
use crate::schedule::{Curve, Schedule};

/// The valid spec with its `[optimizer]` and `[schedule]` tables replaced.
fn with_tables(optimizer: &str, schedule: &str) -> String {
    let old = "\
name = \"sgd\"
learning_rate = 0.1
momentum = 0.9
nesterov = true
weight_decay = 5e-4

[schedule]
warmup_epochs = 0.5
";
    replaced(old, &format!("{optimizer}\n[schedule]\n{schedule}\n"))
}

fn optimizer_problems(lines: &str) -> Vec<String> {
    problems(&with_tables(&format!("learning_rate = 0.1\n{lines}"), ""))
}

fn schedule_problems(lines: &str) -> Vec<String> {
    problems(&with_tables("name = \"sgd\"\nlearning_rate = 0.1", lines))
}

const ADAMW: &str = "\
name = \"adamw\"
learning_rate = 1e-3
weight_decay = 0.05
decay_norm_and_bias = false
betas = [0.9, 0.95]
clip_norm = 1
ema_decay = 0.999";

#[test]
fn every_optimizer_is_read_with_its_defaults() {
    let spec = parse(&with_tables(ADAMW, "name = \"constant\"")).unwrap();
    assert_eq!(spec.optimizer.as_ref().unwrap().name, OptimizerName::AdamW);
    assert_eq!(spec.optimizer.as_ref().unwrap().betas(), [0.9, 0.95]);
    assert_eq!(spec.optimizer.as_ref().unwrap().eps(), 1e-8);
    assert!(!spec.optimizer.as_ref().unwrap().decay_norm_and_bias);
    assert_eq!(spec.optimizer.as_ref().unwrap().clip_norm, Some(1.0));
    assert_eq!(
        JobSpec::from_json(&spec.to_json().unwrap()).unwrap(),
        spec,
        "as it travels"
    );

    let lars = "name = \"lars\"\nlearning_rate = 2.0\nmomentum = 0.9";
    let spec = parse(&with_tables(lars, "")).unwrap();
    assert_eq!(spec.optimizer.as_ref().unwrap().trust_coefficient(), 0.001);
    assert_eq!(spec.optimizer.as_ref().unwrap().betas(), [0.9, 0.999]);
    assert!(spec.optimizer.as_ref().unwrap().decay_norm_and_bias);
    assert_eq!(
        (
            spec.optimizer.as_ref().unwrap().ema_decay,
            spec.optimizer.as_ref().unwrap().clip_norm
        ),
        (None, None)
    );
}

#[test]
fn json_omits_unset_keys() {
    let json = valid().to_json().unwrap();
    for key in [
        "betas",
        "eps",
        "ema_decay",
        "milestones",
        "gamma",
        "class_weights",
    ] {
        let key = format!("\"{key}\"");
        assert!(!json.contains(&key), "{key} in {json}");
    }
}

#[test]
fn keys_of_another_optimizer_are_refused() {
    assert_eq!(
        optimizer_problems("name = \"adamw\"\nmomentum = 0.9"),
        ["27:12 optimizer.momentum: \"adamw\" has no momentum"]
    );
    assert_eq!(
        optimizer_problems(
            "name = \"sgd\"\nbetas = [0.9, 0.99]\neps = 1e-6\ntrust_coefficient = 0.01"
        ),
        [
            "27:9 optimizer.betas: only applies to \"adamw\", but optimizer.name is \"sgd\"",
            "28:7 optimizer.eps: only applies to \"adamw\", but optimizer.name is \"sgd\"",
            "29:21 optimizer.trust_coefficient: only applies to \"lars\", but optimizer.name is \"sgd\"",
        ]
    );
    assert_eq!(
        optimizer_problems("name = \"lars\"\nmomentum = 0.9\nnesterov = true"),
        ["28:12 optimizer.nesterov: only applies to \"sgd\", but optimizer.name is \"lars\""]
    );
    assert_eq!(
        optimizer_problems("name = \"adamw\"\nnesterov = true"),
        ["27:12 optimizer.nesterov: needs optimizer.momentum above 0 (got 0)"]
    );
}

#[test]
fn optimizer_values_are_range_checked() {
    assert_eq!(
        optimizer_problems("name = \"adamw\"\nbetas = [0.9, 1.0]"),
        ["27:15 optimizer.betas[1]: must be from 0.0 to 0.999999 (got 1.0)"]
    );
    assert_eq!(
        optimizer_problems("name = \"adamw\"\nbetas = [0.9]"),
        ["27:9 optimizer.betas: must have 2 values (got 1)"]
    );
    assert_eq!(
        optimizer_problems("name = \"sgd\"\nclip_norm = 0\nema_decay = 1.0"),
        [
            "27:13 optimizer.clip_norm: must be from 1e-9 to 1000000000.0 (got 0)",
            "28:13 optimizer.ema_decay: must be from 0.0 to 0.9999999 (got 1.0)",
        ]
    );
}

#[test]
fn values_from_json_have_the_same_ranges() {
    let mut spec = valid();
    spec.optimizer = Some(OptimizerSpec::new(OptimizerName::AdamW, 0.1));
    spec.optimizer.as_mut().unwrap().betas = Some([0.5, 2.0]);
    let errors = spec.check().unwrap_err();
    assert_eq!(errors.keys()[0], "optimizer.betas[1]");
}

#[test]
fn base_batch_scales_the_learning_rate() {
    let spec = parse(&with_tables(
        "name = \"sgd\"\nlearning_rate = 0.1\nbase_batch = 256",
        "",
    ))
    .unwrap();
    assert_eq!(spec.peak_learning_rate(), 0.05, "a batch of 128");
    assert_eq!(valid().peak_learning_rate(), 0.1);
}

#[test]
fn schedule_epochs_are_converted_to_steps() {
    let build = |lines: &str| {
        let source = with_tables("name = \"sgd\"\nlearning_rate = 0.1", lines);
        Schedule::from_spec(&parse(&source).unwrap(), 10)
    };
    let schedule = build("warmup_epochs = 0.5");
    assert_eq!((schedule.peak, schedule.warmup_steps), (0.1, 5));
    let cosine = Curve::Cosine {
        total_steps: 50,
        final_factor: 0.0,
    };
    assert_eq!(schedule.curve, cosine);
    let step = Curve::Step {
        milestones: vec![20, 35],
        gamma: 0.1,
    };
    assert_eq!(build("name = \"step\"\nmilestones = [2, 3.5]").curve, step);
    assert_eq!(
        build("name = \"one_cycle\"").curve,
        Curve::OneCycle { total_steps: 50 }
    );
    assert_eq!(build("name = \"constant\"").curve, Curve::Constant);
}

#[test]
fn milestones_ascend_within_the_job_and_after_the_warm_up() {
    assert_eq!(
        schedule_problems("name = \"step\""),
        ["28:8 schedule.name: \"step\" needs at least one milestone"]
    );
    assert_eq!(
        schedule_problems("name = \"step\"\nmilestones = [3, 2]"),
        ["29:14 schedule.milestones: must be in ascending order, but 2 follows 3"]
    );
    assert_eq!(
        schedule_problems("name = \"step\"\nmilestones = [3, 5]"),
        ["29:14 schedule.milestones: milestone 5 must be less than training.epochs (5)"]
    );
    assert_eq!(
        schedule_problems("name = \"step\"\nmilestones = [0.5, 2]\nwarmup_epochs = 1"),
        [
            "29:14 schedule.milestones: milestone 0.5 must be above 0 and at least schedule.warmup_epochs (1)"
        ]
    );
}

#[test]
fn keys_of_another_schedule_are_refused() {
    assert_eq!(
        schedule_problems("milestones = [3]\ngamma = 0.5"),
        [
            "28:14 schedule.milestones: only applies to \"step\", but schedule.name is \"cosine\"",
            "29:9 schedule.gamma: only applies to \"step\", but schedule.name is \"cosine\"",
        ]
    );
    assert_eq!(
        schedule_problems("name = \"constant\"\nfinal_factor = 0.1"),
        [
            "29:16 schedule.final_factor: only applies to \"cosine\", but schedule.name is \"constant\""
        ]
    );
    assert_eq!(
        schedule_problems("name = \"one_cycle\"\nwarmup_epochs = 1"),
        ["29:17 schedule.warmup_epochs: \"one_cycle\" has its own warm-up"]
    );
}

#[test]
fn class_weights_are_one_per_class_and_positive() {
    let weights = |values: &str| {
        replaced(
            "label_smoothing = 0.1",
            &format!("class_weights = [{values}]"),
        )
    };
    let spec = parse(&weights("1, 1, 1, 1, 1, 1, 1, 1, 1, 2.5")).unwrap();
    assert_eq!(spec.training.class_weights[9], 2.5);
    check(
        &weights("1, 2"),
        &["22:17 training.class_weights: has length 2, but model.classes is 10"],
    );
    check(
        &weights("1, 1, 1, 1, 1, 1, 1, 1, 1, 0"),
        &["22:45 training.class_weights[9]: must be from 1e-6 to 1000000.0 (got 0)"],
    );
}
