//! Tests that jobs which train the user's Python script keep every promise.

mod compiled;
mod decoding;
mod edits;
mod finishing;
mod frameworks;
mod hangs;
mod hugging_face_steps;
mod last_step;
mod lightning_loop;
mod loading;
mod logged_values;
mod lost_time;
mod output_files;
mod pins;
mod pipelines;
mod ports;
mod ranks;
mod reports;
mod rules;
mod samplers;
mod samples;
mod shard_warnings;
mod spares;
mod standbys;
mod trainer_loop;
mod trainers;

use std::{env, fs};

use harness::Site;
use harness::python::ScriptJob;
use serde_json::Value;

#[test]
fn script_ends_with_the_same_weights_and_curves_after_kills_and_a_pause() {
    let Some(job) = ScriptJob::tiny(logged_values::LOSS_WITH_VALUES) else {
        return;
    };
    let checks = "--set checks.digest_every_steps=2 --set checks.recompute_every_steps=3";
    let summary = job.assert_faults_change_nothing(checks);
    assert!(
        summary["test_accuracy"].as_f64() > Some(0.25),
        "{summary:#}"
    );
    logged_values::assert_same_curves(&job);
}

#[test]
fn fetched_weights_load_strictly_and_equal_those_of_a_plain_loop() {
    let code = "
def model():
    torch.manual_seed(0)
    return Network(dropout=0.0)

quiet_loss = loss
def loss(model, batch, progress):
    print(f'batch of step {progress.step}: {batch[2].tolist()}')
    return quiet_loss(model, batch, progress)";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    job.train(
        "--workers 1 --set training.data_shards=1 --set training.reproducibility=fast \
         --set python.parameters.noise=0.0",
    );
    job.expect("fetch train-1 --out model.safetensors", 0, &[]);
    job.run_python(include_str!("python/plain_loop.py"));
}

#[test]
fn traceback_is_the_cause_of_the_failure_and_prints_reach_the_log() {
    let code = "
def after_step(model, progress):
    if progress.step == 7:
        print('about to fail')
        raise ValueError('no such box')";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    let phrases = [
        "train.py\", line",
        "in after_step",
        "ValueError: no such box",
        "In step 8.",
        "--pdb",
    ];
    let text = job.expect("run train.toml --workers 1", 1, &phrases);
    assert!(text.contains("`convoy fork"), "{text}");
    job.expect("describe train-1", 0, &phrases);
    let logs = job.logs();
    assert_eq!(logs.matches("about to fail").count(), 1, "{logs}");
}

#[test]
#[ignore = "starts a cluster and PyTorch"]
fn long_submit_that_waits_shows_the_warnings_about_a_script() {
    let code = "
def report(model, progress):
    return {}";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    let site = Site::start(&["n1"]);
    for file in ["train.py", "train.toml"] {
        fs::copy(job.path(file), site.laptop().join(file)).unwrap();
    }
    let mut submit = site.command("submit train.toml --workers 1 --wait");
    let output = submit.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{text}");
    assert!(
        text.contains("warning: Convoy does not call report()"),
        "{text}"
    );
}

#[test]
#[ignore = "starts PyTorch five times"]
fn long_missing_package_of_a_replacement_is_named_while_the_job_trains_on() {
    // One worker ends, and the other waits for the third start of its replacement.
    let code = "
import os, time
if os.path.exists('data/starts'):
    os.mkdir(f'data/starts/{os.getpid()}')
    import package_that_one_node_lacks

def after_step(model, progress):
    if progress.step == 2 and not os.path.exists('data/starts'):
        try:
            os.makedirs('data/starts')
        except FileExistsError:
            return
        os.kill(os.getpid(), 9)
    while progress.step == 6 and len(os.listdir('data/starts')) < 3:
        time.sleep(0.1)";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    let cause = "No module named 'package_that_one_node_lacks'";
    let text = job.expect("run train.toml --workers 2", 0, &[]);
    let mut warnings = text.lines().filter(|line| line.starts_with("warning: "));
    assert!(warnings.any(|line| line.contains(cause)), "{text}");
    job.expect("events --job train-1", 0, &[cause]);
}

#[test]
#[ignore = "starts PyTorch seven times"]
fn long_script_in_fast_mode_sees_every_sample_once_despite_faults() {
    if let Some(job) = ScriptJob::tiny("") {
        job.train_with_faults("--set training.reproducibility=fast");
    }
}

#[test]
#[ignore = "starts PyTorch eight times"]
fn long_script_in_bf16_is_unchanged_by_faults() {
    let code = "
def loss(model, batch, progress):
    logits = model.layers(batch[0])
    assert logits.dtype == torch.bfloat16
    return nn.functional.cross_entropy(logits, batch[1])";
    if let Some(job) = ScriptJob::tiny(code) {
        job.assert_faults_change_nothing("--set training.precision=bf16");
    }
}

#[test]
#[ignore = "starts PyTorch eight times"]
fn long_script_fed_by_built_in_readers_is_unchanged_by_faults() {
    let code = "
del dataset, validation_dataset, evaluate

def model(classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, classes))

def loss(model, batch, progress):
    images, labels = batch
    return nn.functional.cross_entropy(model(images), labels)

def optimizer(model, steps):
    return torch.optim.SGD(model.parameters(), 0.1, momentum=0.9)";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    let spec = harness::spec(1);
    let data = &spec[spec.find("[data]").unwrap()..spec.find("[training]").unwrap()];
    job.append("train.toml", &format!("{data}augment.crop_padding = 1\n"));
    let summary = job.assert_faults_change_nothing("--set training.global_batch=48");
    let chance = 4f64.ln();
    assert!(
        summary["test_loss"].as_f64().unwrap() < chance,
        "{summary:#}"
    );
}

#[test]
#[ignore = "starts PyTorch seven times"]
fn long_submitted_script_is_unchanged_by_resizing_and_preemption() {
    let code = "
import os, time
def after_step(model, progress, brake=''):
    if os.path.exists(brake):
        time.sleep(1)";
    if let Some(job) = ScriptJob::tiny(code) {
        assert_resizing_and_preemption_change_nothing(&job);
    }
}

#[test]
#[ignore = "starts PyTorch seven times"]
fn long_submitted_script_with_ranks_is_unchanged_by_resizing_and_preemption() {
    let code = "
import os, time
plain_step = step
def step(state, batch, progress, brake=''):
    if progress.step > 0 and os.path.exists(brake):
        time.sleep(0.25)
    state['own'] = 0.5 * state.get('own', 0) + batch[0].mean()
    return plain_step(state, [batch[0] + state['own'], *batch[1:]], progress)";
    if let Some(job) = ScriptJob::linear(code) {
        assert_resizing_and_preemption_change_nothing(&job);
    }
}

/// The script must be slow while the file in its parameter `brake` exists, so that the job lasts
/// for as long as the test needs it.
fn assert_resizing_and_preemption_change_nothing(job: &ScriptJob) {
    let size = "--set python.parameters.samples=800";
    let reference = job.train(&format!("--workers 1 {size}"));
    let site = Site::start(&["n1", "n2"]);
    for file in ["train.py", "train.toml"] {
        fs::copy(job.path(file), site.laptop().join(file)).unwrap();
    }
    let convoy = |line: &str| site.convoy(line).unwrap();
    let wait_for_size = |size: usize| {
        site.wait_for_job("train-1", "another size", |view| {
            let workers = view["workers"].as_array().into_iter().flatten();
            workers
                .filter(|worker| worker["state"] == "training")
                .count()
                == size
        })
    };
    let is_finished = |view: &Value| view["state"] == "finished";
    job.write("brake", "");
    let brake = format!(
        "--set python.parameters.brake={}",
        job.path("brake").display()
    );
    convoy(&format!("submit train.toml --workers 1 {size} {brake}"));
    wait_for_size(1);
    convoy("scale train-1 2");
    wait_for_size(2);
    convoy("submit train.toml --workers 2 --priority high");
    fs::write(
        site.laptop().join("train.py"),
        "raise SystemExit('not pinned')",
    )
    .unwrap();
    site.wait_for_job("train-1", "the preemption", |view| {
        view["reason"].to_string().contains("queued after step")
    });
    convoy("scale train-1 1");
    fs::remove_file(job.path("brake")).unwrap();
    site.wait_for_job("train-2", "the end of the urgent job", is_finished);
    let view = site.wait_for_job("train-1", "the end", is_finished);
    let last = view["checkpoints"].as_array().unwrap().last().unwrap();
    assert_eq!(last["weights_sha256"], reference["weights_sha256"]);
    println!("weights_sha256: {}", last["weights_sha256"]);
    assert_eq!(site.json("audit train-1")["clean"], true);
}

#[test]
#[ignore = "starts PyTorch nine times"]
fn long_doctor_trains_a_script_beside_ddp_after_a_kill_and_in_a_sandbox() {
    let Some(job) = ScriptJob::new("") else {
        return;
    };
    let phrases = ["ms with DDP", "after a worker was killed", " sandbox "];
    println!("{}", job.expect("doctor --train", 0, &phrases));
}

#[test]
#[ignore = "starts PyTorch eight times"]
fn long_new_keeps_the_epochs_and_the_batch_size_that_a_script_states() {
    let code = "BATCH_SIZE, EPOCHS = 10, 3";
    if let Some(job) = ScriptJob::tiny(code) {
        let new = "new train.py --out new.toml --workers 3";
        job.expect(new, 0, &["3 epochs of", "global batch of 30"]);
    }
}

/// The thread that reads ahead of one worker fails to receive a batch, after the first step.
const LOST_REPLY: &str = "
import contextlib, itertools, os, socket, threading
receive = socket.recv_fds
replies = itertools.count()
def lose_reply(*arguments):
    message, files, *rest = receive(*arguments)
    if next(replies) < 10 or threading.get_ident() == threading.main_thread().ident:
        return message, files, *rest
    socket.recv_fds = receive
    return message, [], *rest
with contextlib.suppress(FileNotFoundError):
    os.unlink('lose.kill')
    socket.recv_fds = lose_reply
";

#[test]
#[ignore = "starts PyTorch three times"]
fn long_batch_that_is_lost_while_it_is_read_ahead_is_not_replaced_by_the_next() {
    let Some(job) = ScriptJob::tiny(LOST_REPLY) else {
        return;
    };
    let expected = job.train("--workers 1");
    job.write("lose.kill", "");
    let summary = job.train("--workers 2");
    assert!(job.logs().contains("too many open files"));
    assert_eq!(summary["weights_sha256"], expected["weights_sha256"]);
}

#[test]
#[ignore = "starts PyTorch three times"]
fn long_script_is_validated_and_trained_by_a_python_without_memfd_create() {
    let Some(mut job) = ScriptJob::tiny("import os\nassert not hasattr(os, 'memfd_create')") else {
        return;
    };
    fs::create_dir_all(job.path("data")).unwrap();
    job.write(
        "data/sitecustomize.py",
        "import os\nfor name in ['memfd_create', 'MFD_CLOEXEC']: vars(os).pop(name, None)\n",
    );
    let inherited = env::var_os("PYTHONPATH");
    let folders = [job.path("data")]
        .into_iter()
        .chain(inherited.iter().flat_map(env::split_paths));
    let path = env::join_paths(folders).unwrap();
    job.variables.insert("PYTHONPATH".to_owned(), path);
    job.expect("validate train.toml", 0, &[]);
    job.train("--workers 1 --set training.data_threads=2");
}
