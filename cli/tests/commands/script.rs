//! Tests of the commands on jobs with a script. A shell script stands in for Python and its check.
#![allow(
    clippy::unwrap_used,
    reason = "helpers of tests; clippy's allowance reaches only test functions"
)]

mod length_and_batch;

use std::collections::BTreeSet;
use std::fs;

use convoy_checkpoint::{Dtype, SCRIPT_KEY, TensorView, write_weights};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::script::ScriptReport;
use convoy_common::spec::JobSpec;
use convoy_process::python::{EXTENSION_FILE, PYTHON_VARIABLE};
use serde_json::json;
use tempfile::TempDir;

use crate::fixture::{CommandOutput, TestDir};
use crate::images::with_images;

const PYTHON: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/commands/fake-python.sh");

struct Project {
    dir: TestDir,
    /// Has `convoy` and a placeholder for the extension, but no `convoy-worker`.
    programs: TempDir,
}

impl Project {
    /// A script that passes the check, and saves the spec that it got as `checked.json`.
    fn new(train_samples: u64) -> Self {
        let report = ScriptReport {
            train_samples,
            parameters: serde_json::from_value(json!({"rate": 0.001, "root": null})).unwrap(),
            warnings: vec![Diagnostic::warning(
                Code::IGNORED_CODE,
                "a callback is not run",
            )],
            ..ScriptReport::default()
        };
        Self::with_report(&report)
    }

    fn with_metrics(names: &[&str]) -> Self {
        Self::with_report(&ScriptReport {
            train_samples: 100,
            validation_samples: 10,
            metrics: names.iter().map(ToString::to_string).collect(),
            ..ScriptReport::default()
        })
    }

    fn with_report(report: &ScriptReport) -> Self {
        Self::with_exact_report(&with_length_and_batch(report.clone()))
    }

    fn with_exact_report(report: &ScriptReport) -> Self {
        let report = serde_json::to_string(report).unwrap();
        Self::with_script(&format!(
            "cp \"$spec\" checked.json; echo '{report}' > \"$report\""
        ))
    }

    fn with_script(script: &str) -> Self {
        let programs = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        fs::hard_link(env!("CARGO_BIN_EXE_convoy"), programs.path().join("convoy")).unwrap();
        fs::copy(PYTHON, programs.path().join(EXTENSION_FILE)).unwrap();
        let dir = with_images();
        fs::write(dir.path().join("train.py"), script).unwrap();
        Self { dir, programs }
    }

    /// Asserts the exit code, and that standard error and then output contain `phrase`.
    #[track_caller]
    fn expect(&self, arguments: &str, code: i32, phrase: &str) -> String {
        let mut command = self.dir.command_of(&self.programs.path().join("convoy"));
        command
            .args(arguments.split(' '))
            .env(PYTHON_VARIABLE, PYTHON);
        let output = CommandOutput::capture(&mut command);
        let text = output.stderr + &output.stdout;
        assert_eq!(output.code, Some(code), "{text}");
        assert!(text.contains(phrase), "{text}");
        text
    }

    fn spec_text(&self) -> String {
        fs::read_to_string(self.dir.path().join("train.toml")).unwrap()
    }
}

/// Adds that the script states 10 epochs and a batch of 32.
fn with_length_and_batch(mut report: ScriptReport) -> ScriptReport {
    report.stated_batch = Some(32);
    let needed = &mut report.needed_keys;
    needed.insert("training.epochs".to_owned(), "10".to_owned());
    report
}

#[test]
fn new_lists_the_parameters_and_writes_a_spec_that_validates() {
    let project = Project::new(1_000);
    project.expect("new train.py --workers 2", 0, "warning: a callback");
    assert!(
        project
            .spec_text()
            .contains("# rate = 0.001\n# root = ...   # its default is None")
    );
    project.expect("validate train.toml", 0, "10 epochs of 32 steps");
    project.expect("new train.py", 1, "already exists");
    project.expect("new train.py --out data/other.toml", 0, "next: convoy run");
    project.expect("validate data/other.toml", 0, "is valid: job other");
}

#[test]
fn new_writes_learned_timeouts_and_no_edition() {
    let project = Project::new(100);
    project.expect("new train.py", 0, "next:");
    let text = project.spec_text();
    assert!(!text.contains("edition"), "{text}");
    let spec = JobSpec::parse(&text, "train.toml").unwrap();
    assert!(spec.elastic.learn_timeouts);
}

#[test]
fn check_without_the_flag_sees_no_gpus() {
    let project = Project::with_script(r#"echo "GPUs: [${CUDA_VISIBLE_DEVICES-all}]""#);
    project.expect("new train.py", 1, "GPUs: []");
}

#[test]
fn batch_and_shards_follow_the_samples_the_workers_and_the_settings() {
    for (samples, flags, batch, shards) in [
        (170, "--workers=2", 32, 2),
        (50_000, "--workers=2:8", 32, 8),
        (50_000, "--workers=2 --set=training.data_shards=4", 32, 4),
        (50_000, "--set=training.global_batch=6", 6, 1),
    ] {
        let project = Project::new(samples);
        project.expect(&format!("new train.py {flags}"), 0, "next:");
        let spec = JobSpec::parse(&project.spec_text(), "train.toml").unwrap();
        let sizes = (spec.training.global_batch, spec.data_shards());
        assert_eq!(sizes, (batch, shards), "{flags}");
        assert_eq!(spec.elastic.max_workers, shards, "{flags}");
    }
}

#[test]
fn parameter_from_a_flag_reaches_the_check_and_the_spec() {
    let project = Project::new(100);
    project.expect("new train.py --set python.parameters.root=/a", 0, "next:");
    let checked = project.dir.json("checked.json");
    assert_eq!(checked["python"]["parameters"], json!({"root": "/a"}));
    let text = project.spec_text();
    assert!(
        text.contains("\nroot = \"/a\"\n") && !text.contains("# root"),
        "{text}"
    );
}

#[test]
fn new_writes_the_direction_that_the_name_of_a_metric_implies() {
    for (metrics, flags, best) in [
        (&["val_loss"][..], "", "lowest val_loss"),
        (
            &["MulticlassF1Score", "other"],
            "",
            "highest MulticlassF1Score",
        ),
        (
            &["accuracy", "mae"],
            " --set training.best_by=mae",
            "lowest mae",
        ),
        (
            &["error"],
            " --set training.best_is=highest",
            "highest error",
        ),
    ] {
        let project = Project::with_metrics(metrics);
        project.expect(&format!("new train.py{flags}"), 0, best);
        let training = JobSpec::parse(&project.spec_text(), "train.toml")
            .unwrap()
            .training;
        let written = format!("{} {}", training.best_is.name(), training.best_by.unwrap());
        assert_eq!(written, best);
        let text = project.expect("validate train.toml", 0, "is valid");
        assert!(!text.contains("warning"), "{text}");
    }
}

#[test]
fn new_says_that_mae_without_accuracy_ranks_lowest_in_any_case() {
    let command = "new train.py --set training.best_is=highest";
    let phrase = "lowest mae (training.best_is does not apply";
    Project::with_metrics(&["mae"]).expect(command, 0, phrase);
}

#[test]
fn spec_without_a_direction_for_the_scripts_own_metric_gets_a_warning() {
    let warning = "(assuming that higher is better) [invalid-value]\n  hint: to be explicit, set \
                   training.best_is to";
    for name in ["quality", "neg_loss", "error_or_accuracy"] {
        let project = Project::with_metrics(&[name, "other"]);
        project.expect("new train.py", 0, warning);
        project.expect("validate train.toml", 0, warning);
    }
    let text = Project::with_metrics(&["loss", "other"]).expect("new train.py", 0, "next:");
    assert!(!text.contains("best_is"), "{text}");
}

#[test]
fn spec_that_would_take_the_highest_error_for_the_best_is_refused() {
    let project = Project::with_metrics(&["val_error", "other"]);
    project.expect("new train.py", 0, "lowest val_error");
    let path = project.dir.path().join("train.toml");
    let spec = fs::read_to_string(&path).unwrap();
    fs::write(path, spec.replace("\nbest_is", "\n# best_is")).unwrap();
    project.expect("validate train.toml", 2, "the highest val_error would");
    project.expect(
        "validate train.toml --set training.best_is=lowest",
        0,
        "is valid",
    );
}

#[test]
fn check_has_the_environment_of_the_jobs_workers() {
    let script =
        r#"[ -d "$CONVOY_OUTPUT_DIR" ] && echo "$OMP_NUM_THREADS threads, $OMP_WAIT_POLICY""#;
    let project = Project::with_script(script);
    let command = "new train.py --set training.threads_per_worker=3";
    project.expect(command, 1, "3 threads, passive");
}

#[test]
fn failed_check_is_shown_and_no_spec_is_written() {
    for (script, phrase) in [
        (
            "echo 'error: model.calls changes' >&2; exit 1",
            "model.calls",
        ),
        ("kill -KILL $$", "SIGKILL"),
        ("exit 0", "without reporting a result"),
    ] {
        let project = Project::with_script(script);
        project.expect("new train.py", 1, phrase);
        assert!(!project.dir.path().join("train.toml").exists());
    }
}

#[test]
fn new_starts_python_once_and_chooses_the_keys_afresh_for_a_trainer() {
    let needing = |keys: &[(&str, &str)]| {
        let keys = keys.iter();
        let report = ScriptReport {
            train_samples: 100,
            metrics: vec!["loss".to_owned()],
            needed_keys: keys
                .map(|&(key, value)| (key.into(), value.into()))
                .collect(),
            ..ScriptReport::default()
        };
        serde_json::to_string(&with_length_and_batch(report)).unwrap()
    };
    let project = Project::with_script(&format!(
        r#"echo $server >> servers.txt
        case $flags in
        *python.main*) echo '{}' ;;
        *checkpoints.keep_every*) echo '{}' ;;
        *) echo '{}' ;;
        esac > "$report""#,
        needing(&[("python.main", "true"), ("training.seed", "1")]),
        needing(&[
            ("checkpoints.keep_best", "3"),
            ("checkpoints.keep_every", "2")
        ]),
        needing(&[]),
    ));
    let text = project.expect("new train.py", 0, "the rest of the script");
    assert!(!text.contains("training.seed"), "{text}");
    let spec = JobSpec::parse(&project.spec_text(), "train.toml").unwrap();
    assert_eq!(spec.data_shards(), 1);
    assert!(spec.has_short_last_batch());
    assert_eq!(spec.checkpoints.keep_best, Some(3));
    assert_eq!(spec.checkpoints.keep_every, Some(2));
    let servers = fs::read_to_string(project.dir.path().join("servers.txt")).unwrap();
    assert_eq!(BTreeSet::from_iter(servers.lines()).len(), 1);
}

#[test]
fn patience_of_a_script_with_several_metrics_needs_the_one_that_it_watches() {
    let project = Project::with_report(&ScriptReport {
        train_samples: 100,
        validation_samples: 10,
        metrics: vec!["accuracy".to_owned(), "loss".to_owned()],
        needed_keys: [("training.patience".to_owned(), "3".to_owned())].into(),
        ..ScriptReport::default()
    });
    project.expect("new train.py", 2, "--set training.best_by=NAME");
    project.expect("new train.py --set training.best_by=loss", 0, "next:");
    let spec = JobSpec::parse(&project.spec_text(), "train.toml").unwrap();
    assert_eq!(spec.training.patience, Some(3));
}

#[test]
fn validation_data_without_a_metric_keeps_no_best_checkpoint() {
    let project = Project::with_metrics(&[]);
    project.expect("new train.py", 0, "next:");
    assert!(!project.spec_text().contains("keep_best"));
}

#[test]
fn new_writes_no_spec_with_a_batch_at_which_the_script_cannot_start() {
    let report = ScriptReport {
        train_samples: 50_000,
        ..ScriptReport::default()
    };
    let report = serde_json::to_string(&with_length_and_batch(report)).unwrap();
    let project = Project::with_script(&format!(
        r#"grep -q '"global_batch":2,' "$spec" && echo '{report}' > "$report""#
    ));
    project.expect("new train.py", 1, "but not of 2");
    project.expect("new train.py --set training.global_batch=2", 0, "next:");
}

#[test]
fn new_writes_a_refused_spec_with_the_line_that_accepts_it() {
    let project = Project::with_report(&ScriptReport {
        train_samples: 100,
        refusal: Some(Diagnostic::error(Code::CHANGED_TRAINING, "no FSDP")),
        names_to_accept: vec!["strategy".to_owned()],
        ..ScriptReport::default()
    });
    let text = project.expect("new train.py", 0, "`convoy run` will refuse train.toml");
    assert!(text.contains("no FSDP"), "{text}");
    assert!(project.spec_text().contains("# accept = [\"strategy\"]"));
    project.expect("validate train.toml", 1, "no FSDP");
}

/// Moves the script into `src`, after these lines of text that the shell skips.
fn in_subfolder(lines: &str) -> Project {
    let project = Project::new(100);
    let folder = project.dir.path();
    let script = fs::read_to_string(folder.join("train.py")).unwrap();
    fs::create_dir(folder.join("src")).unwrap();
    let script = format!(": <<END\n{lines}\nEND\n{script}");
    fs::write(folder.join("src/train.py"), script).unwrap();
    project
}

#[test]
fn new_finds_the_project_around_a_script_in_a_subfolder() {
    for (lines, file, arguments, reason) in [
        ("", ".project-root", "", "has .project-root"),
        (
            "from settings import A",
            "settings.py",
            "",
            "imports settings",
        ),
        ("open('./a.yaml')", "a.yaml", "", "uses ./a.yaml"),
        ("", "a.yaml", " -- --config=a.yaml", "uses a.yaml"),
    ] {
        let project = in_subfolder(lines);
        fs::write(project.dir.path().join(file), "").unwrap();
        project.expect(&format!("new src/train.py{arguments}"), 0, reason);
        assert!(project.spec_text().contains("project = \".\""));
        // The script wrote this by a relative path.
        assert!(project.dir.path().join("checked.json").exists());
    }
}

#[test]
fn folder_without_a_tie_to_the_script_or_with_large_files_is_no_project() {
    let project = in_subfolder("import photos");
    project.expect("new src/train.py", 0, "next:");
    assert!(!project.spec_text().contains("project"));

    let project = in_subfolder("");
    fs::write(project.dir.path().join("setup.py"), "").unwrap();
    let large = fs::File::create(project.dir.path().join("large.bin")).unwrap();
    large.set_len(1 << 30).unwrap();
    project.expect("new src/train.py", 0, "large.bin");
    assert!(!project.spec_text().contains("project"));
}

#[test]
fn script_in_place_of_its_spec_leads_to_the_command_that_writes_one() {
    let project = Project::new(100);
    for command in ["validate", "run --workers 1"] {
        project.expect(&format!("{command} train.py"), 2, "`convoy new train.py`");
    }
}

#[test]
fn mistakes_are_refused_before_the_check() {
    let project = Project::new(100);
    project.expect("new other.py", 1, "there is no file other.py");
    project.expect("new train.py --python ./none", 1, "Python was not found");
    project.expect("new train.py --all-layers", 2, "its own model");
    project.expect("new train.py --task detection", 2, "add --data");
    project.expect("new photos --data photos", 2, "for a script");
    project.expect("new train.py --set optimizer.momentum=0", 2, "optimizer()");
    let large = fs::File::create(project.dir.path().join("large.bin")).unwrap();
    large.set_len(1 << 30).unwrap();
    project.expect("new train.py", 1, "large.bin");
    assert!(!project.dir.path().join("checked.json").exists());
}

#[test]
fn data_flag_writes_a_table_for_convoys_readers() {
    let project = Project::new(54);
    project.expect("new train.py --data photos", 0, "layout class_folders");
    project.expect("validate train.toml", 0, "is valid");
    project.expect("data show train.toml --count 1", 0, "1 of 54 training");
}

#[test]
fn commands_that_need_more_than_a_script_say_what_to_do() {
    let project = Project::new(100);
    project.expect("new train.py", 0, "no validation samples");
    project.expect("data show train.toml", 2, "dataset()");
    project.expect("validate train.toml --device-memory 8", 2, "--gpus");
    let sweep = "sweep train.toml --over python.parameters.rate=1,2";
    project.expect(sweep, 1, "define validation_dataset()");
    let tensor = TensorView {
        name: "bias",
        dtype: Dtype::F32,
        shape: &[1],
        bytes: &[0; 4],
    };
    let metadata = [(SCRIPT_KEY.to_owned(), "train.py".to_owned())].into();
    write_weights(
        &project.dir.path().join("m.safetensors"),
        &metadata,
        &[tensor],
    )
    .unwrap();
    for command in [
        "export m.safetensors --out m.onnx",
        "predict m.safetensors photos",
        "evaluate m.safetensors --data photos",
        "validate job.toml --set model.init=m.safetensors",
    ] {
        project.expect(command, 1, "`convoy fetch");
    }
    project.expect("export m.safetensors --out m.onnx", 1, "removeprefix");
}
