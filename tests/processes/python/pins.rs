//! A job runs what it pinned, and names the code that it can't pin when that changes.

use std::fs;
use std::os::unix::fs::symlink;

use convoy_stores::mock::MockBucket;
use harness::python::{SPEC, ScriptJob, TINY_SCRIPT};

const RUN: &str = "run train.toml --workers 1 --summary summary.json";

/// Edits the originals once they are pinned, and then reads them in the worker and in a loader.
const READS: &str = "
import os, subprocess, reads
ORIGINAL = os.getcwd()
edit = 'for f in *.txt sub/word.txt *.npy *.pt *.db; do [ -f edited/$f ] && cp edited/$f $f; done; rm sub/deleted.txt'
subprocess.run(edit, shell=True, env={'PATH': os.defpath}, check=True)
reads.check(ORIGINAL)
reads.write()

class Reading(Points):
    def set_epoch(self, epoch):
        self.epoch = epoch
    def __getitem__(self, index):
        if self.epoch == 2 and index == 0:
            reads.check(ORIGINAL)
            print('the loader has read the pinned files')
        return super().__getitem__(index)

def dataset():
    return Reading(80, 0.1)";

/// Uses `mylib.SMOOTHING` at once, and `late.SMOOTHING` from the third epoch on.
const IMPORTS: &str = "
import os, sys, time
os.chdir('..')
sys.path.insert(0, os.path.abspath('outside'))
import mylib

def loss(model, batch, progress):
    smoothing = mylib.SMOOTHING
    if progress.epoch >= 2:
        import late
        smoothing = late.SMOOTHING
    return nn.functional.cross_entropy(model(batch[0], batch[2]), batch[1], label_smoothing=smoothing)";

/// The job's code is the folder `code`, and its modules are in `outside`.
fn with_outside_modules(code: &str) -> Option<ScriptJob> {
    let job = ScriptJob::new("")?;
    for folder in ["code", "outside"] {
        fs::create_dir(job.path(folder)).unwrap();
    }
    job.write(
        "code/train.py",
        &format!("{TINY_SCRIPT}\n{IMPORTS}\n{code}"),
    );
    job.write("train.toml", &SPEC.replace("train.py", "code/train.py"));
    for name in ["outside/mylib.py", "outside/late.py"] {
        job.write(name, "SMOOTHING = 0.0");
    }
    Some(job)
}

#[test]
#[ignore = "over ten seconds"]
fn long_pinned_files_are_read_however_they_are_opened_and_writes_reach_the_original() {
    let Some(job) = ScriptJob::tiny(READS) else {
        return;
    };
    job.write("reads.py", include_str!("reads.py"));
    job.append(".gitignore", "edited\nlink\n");
    for folder in ["data", "edited"] {
        fs::create_dir_all(job.path(folder)).unwrap();
    }
    job.write("data/ignored.txt", "ignored");
    symlink("sub", job.path("link")).unwrap();
    job.run_python("import os, reads; reads.create('pinned'); os.chdir('edited'); reads.create('a later edit')");
    let warnings = [
        "updated.db has changed since the job was created, and the script sees the change",
        "word.txt has changed since the job was created, and a program",
    ];
    job.expect(RUN, 0, &warnings);
    assert!(job.logs().contains("the loader has read the pinned files"));
    let read = |name| fs::read_to_string(job.path(name)).unwrap();
    assert_eq!(read("word.txt"), "a later edit");
    assert_eq!(read("output.txt"), "own");
    assert!(job.path("new.pt").is_file() && !job.path("sub/deleted.txt").exists());
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_file_that_a_script_reads_and_rewrites_keeps_its_content_after_a_pause() {
    let code = "
from pathlib import Path
Path('starts.txt').write_text(Path('starts.txt').read_text() + 'x')
assert Path('control.txt').read_text() == 'pinned'";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    job.write("starts.txt", "");
    job.write("control.txt", "pinned");
    let run = format!("{RUN} --set python.parameters.samples=800");
    job.expect(&format!("{run} --pause-after-epoch 1"), 0, &[]);
    job.write("control.txt", "edited");
    let warning = "control.txt has changed since the job was created, and the job keeps reading";
    job.expect(&format!("{run} --resume"), 0, &[warning]);
    assert_eq!(fs::read_to_string(job.path("starts.txt")).unwrap(), "xx");
}

#[test]
fn script_that_is_checked_without_its_project_is_told_to_bring_it() {
    let Some(job) = ScriptJob::new("") else {
        return;
    };
    write_project(&job);
    let cure = [
        "settings.py is not part of the job",
        "--set python.project=",
    ];
    job.expect("new tools/job.py --set python.project=tools", 1, &cure);
    assert!(job.path("tools/download.txt").is_file());
}

#[test]
#[ignore = "starts PyTorch three times"]
fn long_script_in_a_subfolder_runs_with_its_project() {
    let Some(job) = ScriptJob::new("") else {
        return;
    };
    write_project(&job);
    let new = "new tools/job.py --set training.epochs=1 --set training.global_batch=16";
    job.expect(new, 0, &["imports settings"]);
    assert!(job.path("tools/download.txt").is_file());
    job.expect("run job.toml --workers 1 --set training.epochs=1", 0, &[]);
}

fn write_project(job: &ScriptJob) {
    let header = "import pathlib, sys
pathlib.Path(__file__).with_name('download.txt').touch()
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from settings import WIDTH
assert pathlib.Path('width.txt').read_text() == str(WIDTH)";
    fs::create_dir(job.path("tools")).unwrap();
    job.write("tools/job.py", &format!("{header}\n{TINY_SCRIPT}"));
    job.write("settings.py", "WIDTH = 8");
    job.write("width.txt", "8");
}

#[test]
#[ignore = "starts PyTorch five times"]
fn long_resume_with_an_edited_module_fails_by_name_until_the_edit_is_undone() {
    let Some(job) = with_outside_modules("") else {
        return;
    };
    let size = "--set python.parameters.samples=800";
    job.expect(&format!("{RUN} {size} --pause-after-epoch 1"), 0, &[]);
    let resume = format!("{RUN} {size} --resume");
    job.write("outside/mylib.py", "SMOOTHING = 0.3");
    let text = job.expect(&resume, 1, &["different results: mylib.py"]);
    assert!(!text.contains("other hardware"), "{text}");
    job.write("outside/mylib.py", "SMOOTHING = 0.0");
    let original = fs::read_to_string(job.path("outside/late.py")).unwrap();
    job.write("outside/late.py", "SMOOTHING = 0.0  # as before");
    job.expect(&resume, 1, &["with edited code: late.py"]);
    job.write("outside/late.py", &original);
    job.expect(&resume, 0, &[]);
    assert!(job.bench.summary()["comparable_until_step"].is_null());
}

#[test]
#[ignore = "starts PyTorch three times"]
fn long_replacement_with_an_edit_that_acts_later_is_rejected_by_name() {
    // The survivor has imported `late` by then, and goes on once the replacement has been rejected.
    let code = "
def after_step(model, progress):
    if progress.step == 11:
        try:
            os.unlink('owner.kill')
        except FileNotFoundError:
            return
        open('outside/late.py', 'w').write('SMOOTHING = 0.3')
        os.kill(os.getpid(), 9)
    if progress.step > 11 and os.path.exists('brake'):
        time.sleep(0.5)";
    let Some(job) = with_outside_modules(code) else {
        return;
    };
    job.write("owner.kill", "");
    job.write("brake", "");
    let command = job
        .bench
        .command("run train.toml --workers 2 --set training.epochs=200");
    let mut run = harness::Run::start(command, job.bench.folder.path());
    run.wait_for_line_with("can't join the other workers: late.py");
    fs::remove_file(job.path("brake")).unwrap();
    let outcome = run.wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
}

#[test]
#[ignore = "starts PyTorch"]
fn long_modules_that_are_imported_late_are_compared_or_named() {
    let code = "
def after_step(model, progress):
    if progress.step == 2:
        open('outside/computed.py', 'w').close()
        __import__('comp' + 'uted')
        open('outside/late.py', 'w').write('SMOOTHING = 0.3')";
    let Some(job) = with_outside_modules(code) else {
        return;
    };
    let phrases = [
        "computed.py, because it is outside the job's code snapshot and is imported after startup",
        "late.py has changed since this worker started, and the job has no saved copy",
    ];
    job.expect(RUN, 1, &phrases);
}

#[test]
#[ignore = "starts PyTorch four times"]
fn long_new_machine_refuses_an_edit_and_moves_to_another_cpu_at_the_first_try() {
    let bucket = MockBucket::start();
    let machine = |code: &str| {
        let mut job = ScriptJob::tiny(code)?;
        let variables = bucket.variables().into_iter();
        let variables = variables.map(|(name, value)| (name, value.into()));
        job.variables.extend(variables);
        Some(job)
    };
    let run = format!(
        "{RUN} --resume-or-start --set checkpoints.folder=s3://b/runs \
         --set python.parameters.samples=800 --set training.epochs=8"
    );
    let Some(first) = machine("") else {
        return;
    };
    first.expect(&format!("{run} --pause-after-epoch 1"), 0, &[]);

    let first_script = fs::read_to_string(first.path("train.py")).unwrap();
    let second = machine("").unwrap();
    second.write("train.py", &TINY_SCRIPT.replace("=0.02", "=0.05"));
    second.expect(&run, 1, &["different results: train.py"]);
    second.write("train.py", &format!("{TINY_SCRIPT}\nimport yaml"));
    let pause = format!("{run} --pause-after-epoch 4");
    second.expect(&pause, 1, &["with edited code: train.py"]);
    second.write("train.py", &first_script);
    second.expect(&pause, 0, &["after step 50, from s3://b/runs/"]);
    assert!(second.bench.summary()["comparable_until_step"].is_null());

    let mut third = machine("").unwrap();
    let capability = "ATEN_CPU_CAPABILITY".to_owned();
    third.variables.insert(capability, "default".into());
    let text = third.expect(&run, 0, &["moved to other hardware"]);
    assert!(!text.contains("changed code"), "{text}");
}
