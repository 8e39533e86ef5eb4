//! Tests of `convoy finish`, which runs the code after a Trainer's call, and of what `convoy fetch`
//! then returns.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;

use harness::Site;
use harness::python::{EXAMPLE_PACKAGES, ScriptJob};

const SCRIPT: &str = include_str!("finishing_main.py");
const SPEC: &str = "name = 'train'\n[python]\nscript = 'train.py'\nmain = true\n\
                    accept = ['python.sampler']\n\
                    [training]\nepochs = 4\nglobal_batch = 16\ndata_shards = 1\n\
                    best_by = 'loss'\nbest_is = 'lowest'\n\
                    [checkpoints]\nfolder = 'checkpoints'\nkeep_best = 1\n";
const RUN: &str = "run train.toml --workers 1";
const RETURNED: &str = "fit() returned after 8 steps";

fn trainer_job(script: &str) -> Option<ScriptJob> {
    let job = ScriptJob::new(script)?.with_packages(EXAMPLE_PACKAGES)?;
    job.write("train.toml", SPEC);
    fs::create_dir_all(job.path("data")).unwrap();
    Some(job)
}

fn assert_fetched_weights_are_the_scripts(job: &ScriptJob, folder: &str) {
    job.run_python(&format!(
        "import torch; from safetensors.torch import load_file; torch.testing.assert_close(\
         load_file('{folder}/model.safetensors'), torch.load('{folder}/out/weights.pt'), \
         atol=0, rtol=0)"
    ));
}

#[test]
#[ignore = "needs more packages"]
fn long_run_continues_the_script_once_and_only_after_the_last_epoch() {
    let Some(job) = trainer_job(SCRIPT) else {
        return;
    };
    let paused = job.expect(&format!("{RUN} --pause-after-epoch 1"), 0, &[]);
    assert!(!paused.contains("rest of the script"), "{paused}");
    job.expect(
        "finish train-1",
        1,
        &["has not finished", "--resume=train-1"],
    );

    let resume = format!("{RUN} --resume-or-start");
    let text = job.expect(&resume, 0, &[RETURNED, "out", "result.txt"]);
    assert_eq!(text.matches(RETURNED).count(), 1, "{text}");
    assert!(job.path("out/weights.pt").exists() && job.path("result.txt").exists());
    let ignored = fs::read_to_string(job.path(".convoyignore")).unwrap();
    assert_eq!(ignored, "/out\n/result.txt\n");
    let resume = format!("{resume} --summary summary.json");
    let again = job.expect(&resume, 0, &["already finished"]);
    assert!(!again.contains(RETURNED), "{again}");
    assert_eq!(job.bench.summary()["rest_of_script"], "succeeded");

    // Only the best and the last checkpoint are essential. The first one after resuming always
    // exists, whereas the next is skipped if the first is still being written.
    fs::remove_dir_all(job.path("checkpoints/train-1/step-00000004")).unwrap();
    job.expect("finish train-1", 0, &[RETURNED, "checkpoint after step 4"]);

    // The job keeps its own copy of the files.
    fs::remove_dir_all(job.path("out")).unwrap();
    job.expect("fetch train-1 --files --out data/fetched", 0, &[]);
    assert!(job.path("data/fetched/result.txt").exists());
    assert!(!job.path("data/fetched/.convoy-finish").exists());
    assert_fetched_weights_are_the_scripts(&job, "data/fetched");
}

#[test]
#[ignore = "needs more packages"]
fn long_files_of_hooks_are_fetched_as_the_training_has_left_them() {
    let hooks = "log_file = open('data/epochs.txt', 'w', buffering=1)
    def on_train_epoch_end(self):
        import safetensors.torch
        epoch = self.current_epoch
        print(epoch, file=Module.log_file)
        Path('best').mkdir(exist_ok=True)
        Path(f'best/{epoch - 1}.pt').unlink(missing_ok=True)
        torch.save(epoch, f'best/{epoch}.pt')
        safetensors.torch.save_file(self.state_dict(), 'best/weights.safetensors')
        Path('cache').mkdir(exist_ok=True)
        Path('cache/features').touch()";
    let Some(job) = trainer_job(&SCRIPT.replace("# More hooks", hooks)) else {
        return;
    };
    job.expect(&format!("{RUN} --no-finish"), 0, &[]);
    job.expect("fetch train-1 --files --out data/fetched", 0, &[]);
    let copies = job.path("data/fetched/hook-files");
    let names_in = |folder| {
        let entries = fs::read_dir(copies.join(folder)).unwrap();
        BTreeSet::from_iter(entries.map(|entry| entry.unwrap().file_name()))
    };
    assert_eq!(names_in(""), ["best".into(), "data".into()].into());
    let best = ["3.pt".into(), "weights.safetensors".into()];
    assert_eq!(names_in("best"), best.into());
    let epochs = fs::read_to_string(copies.join("data/epochs.txt")).unwrap();
    assert!(epochs.ends_with("0\n1\n2\n3\n"), "{epochs}");
}

#[test]
#[ignore = "needs more packages"]
fn long_rest_that_fails_keeps_the_model_and_runs_again_with_the_jobs_code_or_new_code() {
    let Some(job) = trainer_job(SCRIPT) else {
        return;
    };
    job.write("data/fail", "");
    let phrases = [
        "ValueError: no test set",
        "`convoy finish train-1",
        "--code",
    ];
    job.expect(&format!("{RUN} --summary summary.json"), 1, &phrases);
    assert_eq!(job.bench.summary()["outcome"], "finished");
    assert_eq!(job.bench.summary()["rest_of_script"], "failed");
    job.expect("describe train-1", 0, &["`convoy finish train-1`"]);
    job.expect("fetch train-1", 0, &["`convoy finish train-1`"]);

    job.write("train.py", &SCRIPT.replace("data/", "edited/"));
    job.write("data/interrupt", "");
    job.expect("finish train-1", 130, &[RETURNED, "checkpoints are kept"]);
    let corrected = "finish train-1 --code . --summary summary.json";
    job.expect(corrected, 0, &[RETURNED, "result.txt"]);
    assert_eq!(job.bench.summary()["rest_of_script"], "succeeded");
    let described = job.expect("describe train-1", 0, &[]);
    assert!(!described.contains("convoy finish"), "{described}");
}

#[test]
#[ignore = "needs more packages"]
fn long_rest_survives_an_upgrade_during_training_and_keeps_the_jobs_output_files() {
    let hook = "def on_train_epoch_end(self):
        if os.path.exists('data/upgrade'):
            os.replace('data/upgrade', 'data/convoy')
            Path(os.environ['CONVOY_OUTPUT_DIR'], 'result.txt').write_text('from training')";
    let Some(job) = trainer_job(&SCRIPT.replace("# More hooks", hook)) else {
        return;
    };
    let program = harness::binary("convoy");
    for sibling in ["convoy-agent", "libconvoy_python.so"] {
        let link = job.path("data").join(sibling);
        symlink(program.with_file_name(sibling), link).unwrap();
    }
    fs::copy(&program, job.path("data/convoy")).unwrap();
    symlink(&program, job.path("data/upgrade")).unwrap();
    job.run_python(&format!(
        "import os; os.execv('data/convoy', 'convoy {RUN}'.split())"
    ));
    assert!(!job.path("data/upgrade").exists());
    let read = |file| fs::read_to_string(job.path(file)).unwrap();
    assert_eq!(read("result.txt"), "done");
    assert_eq!(read("checkpoints/train-1/result.txt"), "from training");
}

#[test]
#[ignore = "needs more packages"]
fn long_python_client_shows_the_output_and_the_failure_of_the_rest() {
    let Some(job) = trainer_job(SCRIPT) else {
        return;
    };
    // The CLI's error then starts in the middle of a line.
    job.append(
        "train.py",
        "    print('testing', end='')\n    raise SystemExit(3)\n",
    );
    let client = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/python");
    let program = harness::binary("convoy");
    job.run_python(&format!(
        "
import contextlib, io, os, sys, unittest
sys.path.insert(0, '{client}')
os.environ['PATH'] = os.path.dirname({program:?}) + os.pathsep + os.environ['PATH']
import convoy
message = '(?s)train-1 finished, but .*convoy finish train-1'
failure = unittest.TestCase().assertRaisesRegex(convoy.JobFailed, message)
with contextlib.redirect_stdout(io.StringIO()) as printed, failure:
    convoy.run('train.toml', workers=1).wait()
assert '{RETURNED}' in printed.getvalue(), printed.getvalue()"
    ));
}

#[test]
#[ignore = "needs more packages"]
fn long_fetch_returns_the_best_checkpoint_if_the_script_loads_it() {
    let Some(job) = trainer_job(SCRIPT) else {
        return;
    };
    let run = format!("{RUN} --no-finish --set python.load_best=true");
    let text = job.expect(&run, 0, &["`convoy finish train-1`"]);
    assert!(!text.contains(RETURNED), "{text}");
    job.expect("fetch train-1", 0, &["after 2 steps", "--last"]);
    job.expect("fetch train-1 --last", 0, &["after 8 steps"]);
}

#[test]
#[ignore = "starts a cluster, and needs more packages"]
fn long_submitted_script_is_finished_on_this_machine_with_the_weights_of_its_ending_hooks() {
    let hook = "def on_train_end(self):\n        self.layer.bias.data.zero_()";
    let Some(job) = trainer_job(&SCRIPT.replace("# More hooks", hook)) else {
        return;
    };
    let packages = job.variables["PYTHONPATH"].to_str().unwrap();
    let site = Site::start(&["n1"]);
    let folder = site.laptop().join("project");
    fs::create_dir(&folder).unwrap();
    fs::copy(job.path("train.py"), folder.join("train.py")).unwrap();
    let spec = format!("{SPEC}[env]\nPYTHONPATH = '{packages}'\n");
    fs::write(folder.join("train.toml"), spec).unwrap();
    let expect = |arguments: &str, phrase: &str| {
        let output = site.command(arguments).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success() && text.contains(phrase), "{text}");
    };
    let submit = "submit project/train.toml --workers 1 --wait";
    expect(submit, "`convoy finish train-1`");

    // Without the job's folder, the script gets a new one.
    fs::remove_dir_all(folder).unwrap();
    expect("finish train-1", RETURNED);
    assert!(site.laptop().join("train-1-code/out/weights.pt").exists());
    let out = job.path("data/fetched");
    expect(
        &format!("fetch train-1 --files --out {}", out.display()),
        "--last",
    );
    assert_fetched_weights_are_the_scripts(&job, "data/fetched");
    expect("fetch train-1 --last", "after 8 steps");

    // The folder may be that of another cluster's job with the same id.
    fs::write(site.laptop().join("train-1-code/train.py"), "").unwrap();
    let refused = site.command("finish train-1").output().unwrap();
    let text = String::from_utf8(refused.stderr).unwrap();
    assert!(text.contains("is not the job's version"), "{text}");
    expect("rm train-1", ".convoy/.finished/train-1-");
}
