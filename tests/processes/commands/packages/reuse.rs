//! Tests of the work that is done only once: downloads, and the resolution of versions.

use harness::python::{SPEC, TINY_SCRIPT};

use super::super::lab::{LOGIN_HOST, User};
use super::{start, write_project};

#[test]
#[ignore = "runs five jobs"]
fn long_changed_version_downloads_one_package_and_no_build_reaches_another_member() {
    let Some((lab, index)) = start() else { return };
    let line = "exec --workers 4 --packages requirements.txt python show.py";
    let run_with = |requirements: &str| {
        lab.write("requirements.txt", requirements);
        lab.run(User::Member, line)
    };
    assert!(run_with("torchlink\nscale==1.0").contains("factor 1"));
    assert!(run_with("torchlink\nscale==2.0").contains("factor 2"));
    assert_eq!(index.downloads(&lab), [2, 2]);
    assert_eq!(index.downloads_of(&lab, "torchlink"), [1, 1]);

    // A build may write to its cache. That is seen by later installations of the same member only.
    let edit = "import os, pathlib
for file in pathlib.Path(os.environ['UV_CACHE_DIR']).rglob('scale.py'):
    file.write_text('FACTOR = 9')
module = ''";
    write_project(&lab, edit);
    assert!(run_with("scale==1.0\n-e .").contains("factor 1"));
    assert!(run_with("scale==2.0").contains("factor 9"));
    let login = lab.team.run(LOGIN_HOST, "convoy user add grace");
    lab.run(User::Member, login.trim().strip_prefix("convoy").unwrap());
    assert_eq!(run_with("scale==2.0").matches("factor 2").count(), 4);
}

#[test]
#[ignore = "trains two trials"]
fn long_sweep_with_its_check_and_all_its_runs_resolves_once() {
    let Some((lab, index)) = start() else { return };
    lab.write("train.py", TINY_SCRIPT);
    lab.write("requirements.txt", "torchlink");
    lab.write(
        "train.toml",
        &format!("{SPEC}[packages]\nfile = 'requirements.txt'"),
    );
    lab.run(
        User::Member,
        "sweep train.toml --workers 1 --set training.epochs=1 --over training.seed=1,2",
    );
    assert_eq!(index.log().matches("GET /torchlink/\n").count(), 1);
}
