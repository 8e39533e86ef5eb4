//! Tests that the leader tells a script's changed code from other hardware, and names the files.

use convoy_common::ids::{StepIndex, WorkerId};
use convoy_common::script::{CHANGED_CODE_ANNOTATION, FileFingerprint, ScriptFingerprint};
use convoy_state_machine::job::PhaseName;
use convoy_state_machine::numerics::NumericsClass;
use convoy_state_machine::{Command, changed_code};

use super::fixture::{Fleet, numerics_class};

/// The files are `train.py`, and `mylib.py` with this digest.
fn script(canary: u8, library: u64) -> NumericsClass {
    let file = |digest| FileFingerprint {
        digest,
        is_used: true,
    };
    let files = [("train.py", file(1)), ("mylib.py", file(library))];
    NumericsClass {
        declared: "Python 3.11, torch 2.11.0, instruction set AVX2".to_owned(),
        script: Some(ScriptFingerprint {
            files: files.map(|(name, file)| (name.to_owned(), file)).into(),
            versions: [("Python".to_owned(), "3.11".to_owned())].into(),
            results: canary.into(),
            ..ScriptFingerprint::default()
        }),
        ..numerics_class(canary)
    }
}

fn with(mut class: NumericsClass, change: impl FnOnce(&mut ScriptFingerprint)) -> NumericsClass {
    change(class.script.as_mut().unwrap());
    class
}

/// The job began as `script(1, 1)`, and is resumed on a node that reports `now`.
fn resumed_as(now: NumericsClass) -> Fleet {
    let mut fleet = Fleet::training(script(1, 1), false);
    fleet.lose_node("old");
    resume_on(&mut fleet, "new", now);
    fleet
}

fn resume_on(fleet: &mut Fleet, node: &str, class: NumericsClass) {
    fleet.start_node(node, class);
    fleet.resume(false);
    fleet.advance_s(5);
}

fn note(fleet: &Fleet) -> Option<&str> {
    let note = fleet.job().annotations.get(CHANGED_CODE_ANNOTATION);
    note.map(String::as_str)
}

fn assert_fails_for_the_edit(fleet: &mut Fleet) {
    assert_eq!(fleet.job().state(), PhaseName::Failed);
    let reason = fleet.fixture.reason();
    assert!(reason.contains("with edited code: mylib.py"), "{reason}");
}

#[test]
fn edit_with_other_results_fails_the_job_by_name_and_leaves_no_move_once_undone() {
    let mut fleet = resumed_as(script(2, 2));
    assert_eq!(fleet.job().state(), PhaseName::Failed);
    let reason = fleet.fixture.reason();
    assert!(reason.contains("results: mylib.py; undo"), "{reason}");
    fleet.lose_node("new");
    resume_on(&mut fleet, "restored", script(1, 1));
    assert_eq!(fleet.training_node(), Some("restored"));
    assert_eq!(fleet.job().comparable_until(), None);
    assert_eq!(note(&fleet), None);
}

#[test]
fn edit_is_not_hidden_by_a_new_import_or_by_a_cpu_with_the_same_kernels() {
    let edited = with(script(2, 2), |script| {
        script.cpu_model = 1;
        script.versions.insert("yaml".to_owned(), "6.0".to_owned());
    });
    assert_eq!(resumed_as(edited).job().state(), PhaseName::Failed);
}

#[test]
fn other_results_on_the_same_hardware_are_no_move_even_if_no_listed_file_changed() {
    let mut fleet = resumed_as(script(2, 1));
    assert_eq!(fleet.job().state(), PhaseName::Failed);
    let reason = fleet.fixture.reason();
    assert!(
        reason.contains("another file that the script reads"),
        "{reason}"
    );
}

#[test]
fn edit_with_the_same_results_fails_the_job_until_it_is_undone() {
    let mut fleet = resumed_as(script(1, 2));
    assert_fails_for_the_edit(&mut fleet);
    fleet.lose_node("new");
    resume_on(&mut fleet, "restored", script(1, 1));
    assert_eq!(fleet.training_node(), Some("restored"));
    assert_eq!(note(&fleet), None);
}

#[test]
fn other_build_of_a_compiled_module_is_named_only_if_the_results_differ() {
    let with_build = |canary, build| {
        let file = FileFingerprint {
            digest: 0,
            is_used: false,
        };
        with(script(canary, 1), |script| {
            script
                .files
                .insert(format!("fast.so (build {build})"), file);
        })
    };
    let resumed_with_results = |canary| {
        let mut fleet = Fleet::training(with_build(1, "a"), false);
        fleet.lose_node("old");
        resume_on(&mut fleet, "new", with_build(canary, "b"));
        fleet
    };
    let same = resumed_with_results(1);
    assert_ne!(same.job().state(), PhaseName::Failed);
    assert_eq!(note(&same), None);

    let mut different = resumed_with_results(2);
    let reason = different.fixture.reason();
    assert!(reason.contains("fast.so (build a)"), "{reason}");
    assert!(reason.contains("fast.so (build b)"), "{reason}");
}

#[test]
fn added_file_is_named_only_if_the_script_uses_it() {
    for is_used in [false, true] {
        let file = FileFingerprint { digest: 1, is_used };
        let fleet = resumed_as(with(script(1, 1), |script| {
            script.files.insert("local.yaml".to_owned(), file);
        }));
        assert_eq!(note(&fleet).is_some(), is_used);
    }
}

#[test]
fn other_kernels_cpus_or_versions_are_a_move() {
    let upgraded = with(script(2, 1), |script| {
        script
            .versions
            .insert("Python".to_owned(), "3.12".to_owned());
    });
    let other_kernels = with(script(2, 1), |script| script.kernels = 1);
    let other_cpu = with(script(2, 1), |script| script.cpu_model = 1);
    for class in [upgraded, other_kernels, other_cpu] {
        let fleet = resumed_as(class);
        assert_eq!(fleet.job().comparable_until(), Some(StepIndex(4)));
        assert_eq!(note(&fleet), None);
    }
}

#[test]
fn move_to_other_hardware_does_not_hide_an_edit() {
    let mut fleet = resumed_as(with(script(2, 2), |script| script.kernels = 1));
    assert_fails_for_the_edit(&mut fleet);
}

#[test]
fn edit_that_adds_an_import_fails_the_job_without_a_move() {
    for same_hardware in [false, true] {
        let edited = with(script(2, 2), |script| {
            script.versions.insert("tqdm".to_owned(), "4.67".to_owned());
            script.results = 1;
        });
        let mut fleet = Fleet::training(script(1, 1), same_hardware);
        fleet.lose_node("old");
        resume_on(&mut fleet, "new", edited);
        assert_fails_for_the_edit(&mut fleet);
        assert_eq!(fleet.job().comparable_until(), None);
    }
}

#[test]
fn edit_of_an_unused_file_does_not_prevent_a_move_to_another_cpu() {
    let with_readme = |class, digest| {
        with(class, |script| {
            let is_used = false;
            let file = FileFingerprint { digest, is_used };
            script.files.insert("README.md".to_owned(), file);
        })
    };
    let mut fleet = Fleet::training(with_readme(script(1, 1), 1), false);
    fleet.lose_node("old");
    let other_cpu = with(script(2, 1), |script| script.cpu_model = 1);
    resume_on(&mut fleet, "new", with_readme(other_cpu, 2));
    assert_eq!(fleet.job().comparable_until(), Some(StepIndex(4)));
}

#[test]
fn node_that_was_excluded_for_its_code_is_used_once_no_worker_is_left() {
    let mut fleet = Fleet::training(script(1, 1), false);
    // The leader proposes this for a worker that would join others.
    let exclusion = Command::ExcludeNode {
        worker: fleet.job().worker_ref(WorkerId(0)).unwrap(),
        reason: "it can't join the others".to_owned(),
        numerics: Some(script(1, 2)),
        has_changed_code: true,
    };
    fleet.fixture.change(exclusion, None).unwrap();
    fleet.advance_s(15);
    assert_eq!(fleet.training_node(), Some("old"));
}

#[test]
fn node_that_was_excluded_for_its_hardware_gets_no_warning_about_its_code() {
    for has_changed_code in [false, true] {
        let fleet = resumed_as(script(1, 1));
        let exclusion = Command::ExcludeNode {
            worker: fleet.job().worker_ref(WorkerId(0)).unwrap(),
            reason: "it computes other bits".to_owned(),
            numerics: Some(with(script(2, 2), |script| script.cpu_model = 1)),
            has_changed_code,
        };
        let mut cluster = fleet.fixture.leader.cluster.clone();
        cluster.apply(exclusion).unwrap();
        let mut warnings = changed_code::warnings(cluster.job(&fleet.job().id).unwrap());
        let is_blamed = warnings.any(|warning| warning == "it computes other bits");
        assert_eq!(is_blamed, has_changed_code);
    }
}
