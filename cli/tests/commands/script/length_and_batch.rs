//! The length and the batch of a script's job come from the script or from the user.

use convoy_common::script::ScriptReport;
use convoy_common::spec::JobSpec;

use super::Project;

/// A script that states neither.
fn silent_script() -> Project {
    Project::with_exact_report(&ScriptReport {
        train_samples: 1_000,
        ..ScriptReport::default()
    })
}

fn written_spec(project: &Project) -> JobSpec {
    JobSpec::parse(&project.spec_text(), "train.toml").unwrap()
}

#[test]
fn new_asks_for_whatever_neither_the_script_nor_the_user_states() {
    for (flags, asks_for_length, asks_for_batch) in [
        ("", true, true),
        (" --set training.global_batch=8", true, false),
        (" --set training.epochs=4", false, true),
        (" --set training.steps=40", false, true),
    ] {
        let project = silent_script();
        let text = project.expect(&format!("new train.py{flags}"), 2, "train.py");
        assert_eq!(
            text.contains("training.epochs=N"),
            asks_for_length,
            "{text}"
        );
        assert_eq!(text.contains("global_batch=N"), asks_for_batch, "{text}");
        assert!(!project.dir.path().join("train.toml").exists());
    }
}

#[test]
fn new_writes_the_length_and_the_batch_that_the_user_gives() {
    let project = silent_script();
    let command = "new train.py --set training.epochs=4 --set training.global_batch=8";
    project.expect(command, 0, "4 epochs of 125 steps");
    assert_eq!(written_spec(&project).training.global_batch, 8);
}

#[test]
fn batch_stays_whole_unless_the_user_asks_for_workers() {
    let project = Project::new(1_000);
    let text = project.expect("new train.py", 0, "--workers 1");
    assert!(!text.contains("DDP"), "{text}");
    assert_eq!(written_spec(&project).data_shards(), 1);
    let cure = "`convoy new SCRIPT --workers 2`";
    project.expect("run train.toml --workers 2", 2, cure);
    project.expect("validate train.toml --workers 2", 2, cure);
    let note = "gets a batch of 16, like a process under DDP";
    project.expect("new train.py --workers 2 --out two.toml", 0, note);
}

/// A Trainer that needs four data shards of 8 samples, and then has 30 steps.
fn trainer_script() -> Project {
    let needing = |steps: &str| {
        let keys = [
            ("training.data_shards", "4"),
            ("training.global_batch", "32"),
            ("training.steps", steps),
        ];
        let report = ScriptReport {
            train_samples: 1_000,
            needed_keys: keys.map(|(key, value)| (key.into(), value.into())).into(),
            ..ScriptReport::default()
        };
        serde_json::to_string(&report).unwrap()
    };
    Project::with_script(&format!(
        r#"case $flags in
        *training.global_batch*) echo '{}' ;;
        *) echo '{}' ;;
        esac > "$report""#,
        needing("60"),
        needing("30"),
    ))
}

#[test]
fn steps_are_counted_once_the_batch_is_known() {
    let project = trainer_script();
    project.expect("new train.py", 0, "next:");
    assert_eq!(written_spec(&project).training.steps, Some(30));
}

#[test]
fn accumulated_batches_get_no_advice_for_more_workers() {
    trainer_script().expect("new train.py", 0, "run train.toml --workers 1");
}

#[test]
fn data_shards_that_the_user_gives_have_the_size_of_the_trainers_batch() {
    let project = trainer_script();
    project.expect("new train.py --set training.data_shards=6", 0, "next:");
    let spec = written_spec(&project);
    assert_eq!((spec.training.global_batch, spec.data_shards()), (48, 6));
}
