//! A script with callbacks for the Trainer of Hugging Face keeps every promise.

use std::fs;

use harness::python::{ScriptJob, assert_same_results};

/// Gives the script five steps an epoch, the last of them short, and kills a worker at each event
/// whose file exists.
const CUSTOMIZATION: &str = "
import os, signal

def die_once(name):
    try:
        os.unlink(f'{name}.kill')
    except FileNotFoundError:
        return
    os.kill(os.getpid(), signal.SIGKILL)

class Kills(transformers.TrainerCallback):
    def on_substep_end(self, args, state, control, **_):
        die_once(f'step-{state.global_step}')

    def on_evaluate(self, args, state, control, **_):
        die_once(f'evaluation-{state.global_step}')

def customize(options):
    options['model'].norm = nn.Sequential(nn.BatchNorm1d(4), nn.Dropout(0.1))
    options.update(kind=transformers.Trainer, train_dataset=texts(56))
    options['callbacks'] = [Averaging(), Kills()]

def main():";

#[test]
#[ignore = "starts PyTorch after each kill"]
fn long_callbacks_give_one_hash_on_one_worker_and_on_three_with_kills_and_a_pause() {
    let script = include_str!("hugging_face_callbacks.py").replace("def main():", CUSTOMIZATION);
    let packages = ["trainer-packages", "example-packages", "torchvision"];
    let Some(job) = ScriptJob::new(&script).and_then(|job| job.with_packages(&packages)) else {
        return;
    };
    fs::remove_file(job.path("train.toml")).unwrap();
    let arguments =
        r#"{"per_device_train_batch_size":3,"gradient_accumulation_steps":4,"num_train_epochs":4}"#;
    let new = format!("new train.py --workers 3 --set training.global_batch=12 -- {arguments}");
    job.expect(&new, 0, &[]);
    let reference = job.train("--workers 1");

    let kills = ["step-3.kill", "evaluation-10.kill"];
    for kill in kills {
        job.write(kill, "");
    }
    let flags = "--workers 3 --set elastic.min_workers=2";
    let paused = job.train(&format!("{flags} --pause-after-epoch 3"));
    assert_ne!(paused["outcome"], "finished", "{paused:#}");
    assert!(!kills.iter().any(|kill| job.path(kill).exists()));
    assert_same_results(&job.train(&format!("{flags} --resume")), &reference);
    job.expect("audit train-2", 0, &["exactly once"]);
}
