//! Scripts whose results depend on more than state, step and shard are caught, and named as the
//! cause. The single rules are tested in `worker/python/tests/test_rules.py`.

use harness::python::ScriptJob;

/// Lets a case scale the loss of the tiny script, by defining `factor`.
const SCALED_LOSS: &str = "
plain_loss, Network.gain, Network.calls = loss, 1.0, 0
def factor(model, progress):
    return model.gain
def loss(model, batch, progress):
    return plain_loss(model, batch, progress) * factor(model, progress)
";

/// Changes the loss in the second epoch, which the check before training does not reach.
const LATE_SWITCH: &str = "
def after_step(model, progress):
    if progress.step == 7:
        model.gain = 0.5
";

pub(super) fn job_with(code: &str) -> Option<ScriptJob> {
    ScriptJob::tiny(&format!("{SCALED_LOSS}\n{code}"))
}

fn assert_refused(code: &str, phrases: &[&str]) {
    if let Some(job) = job_with(code) {
        job.expect("validate train.toml", 1, phrases);
    }
}

pub(super) fn assert_script_is_blamed(job: &ScriptJob, flags: &str, phrases: &[&str]) {
    let text = job.expect(&format!("run train.toml {flags}"), 1, phrases);
    assert!(text.contains("the job's state"), "{text}");
    let mut words = text.split(|c: char| !c.is_alphanumeric() && c != '-');
    let id = words.find(|word| word.starts_with("train-")).unwrap();
    job.expect(
        &format!("describe {id} -o json"),
        0,
        &[r#""barred_nodes": []"#],
    );
}

#[test]
#[ignore = "over ten seconds"]
fn long_attribute_that_changes_each_epoch_is_named_by_the_fresh_process() {
    let code = "
def after_step(model, progress):
    model.gain *= 0.5 if progress.ends_epoch else 1";
    assert_refused(code, &["and a fresh process", "model.gain", "`progress`"]);
}

#[test]
fn counter_with_a_late_effect_is_blamed_by_the_periodic_check() {
    let code = "
def factor(model, progress):
    model.calls += 1
    return model.calls if progress.step > 5 else 1";
    let Some(job) = job_with(code) else { return };
    let flags = "--workers 2 --set training.data_shards=3 --set checks.recompute_every_steps=7";
    assert_script_is_blamed(&job, flags, &["of step 7", "model.calls"]);
}

#[test]
#[ignore = "trains three times"]
fn long_own_generators_extra_state_and_unfreezing_survive_faults() {
    let code = "
import numpy
plain_model, noise = model, numpy.random.default_rng()
Network.get_extra_state = lambda self: {'gain': self.gain}
Network.set_extra_state = lambda self, state: vars(self).update(state)
def model():
    network = plain_model()
    network.register_buffer('mask', torch.tensor([-torch.inf, 1e-30]), persistent=False)
    network.layers[5].requires_grad_(False)
    return network
def factor(model, progress):
    assert model.mask.equal(torch.tensor([-torch.inf, 1e-30]))
    torch.distributed.all_reduce(count := torch.ones(()))
    return model.gain * noise.random() / count
def after_step(model, progress):
    model.gain *= 0.99
    if progress.step == 1:
        model.layers[5].requires_grad_()
        model.layers[1].eval()
def optimizer(model, steps):
    nadam, schedulers = torch.optim.NAdam(model.parameters()), torch.optim.lr_scheduler
    by_epoch = {'scheduler': schedulers.MultiStepLR(nadam, [1, 3]), 'interval': 'epoch'}
    return nadam, [by_epoch, schedulers.ReduceLROnPlateau(nadam, threshold=0.9, patience=0)]";
    let Some(job) = job_with(code) else { return };
    let accepted = "--set python.accept=['collectives']";
    let validate = format!("validate train.toml {accepted}");
    job.expect(&validate, 0, &["Convoy seeds train.noise"]);
    job.assert_faults_change_nothing(accepted);
}

#[test]
#[ignore = "waits for a replacement"]
fn long_late_switch_is_blamed_at_the_next_handover() {
    let exit_once = "
import os
def factor(model, progress):
    if progress.step == 9:
        try:
            os.mkdir('exited')
            os.kill(os.getpid(), 9)
        except FileExistsError:
            pass
    return model.gain";
    let Some(job) = job_with(&format!("{LATE_SWITCH}{exit_once}")) else {
        return;
    };
    let flags = "--workers 2 --set elastic.min_workers=2";
    assert_script_is_blamed(&job, flags, &["received the state", "model.gain"]);
}

#[test]
#[ignore = "starts PyTorch"]
fn long_late_switch_is_blamed_at_the_next_checkpoint() {
    if let Some(job) = job_with(LATE_SWITCH) {
        assert_script_is_blamed(&job, "--workers 1", &["after step 10", "model.gain"]);
    }
}

#[test]
#[ignore = "trains twice"]
fn long_hidden_switch_is_blamed_when_the_job_resumes() {
    // No comparison of attributes sees the environment.
    let code = "
import os
def after_step(model, progress):
    if progress.step == 7:
        os.environ['GAIN'] = '0.5'
def factor(model, progress):
    return float(os.environ.get('GAIN', 1))";
    let Some(job) = job_with(code) else { return };
    let flags = "--workers 1 --set training.epochs=100";
    job.train(&format!("{flags} --pause-after-epoch 2"));
    assert_script_is_blamed(
        &job,
        &format!("{flags} --resume"),
        &["before and after restoring the checkpoint"],
    );
}

#[test]
#[ignore = "starts three workers"]
fn long_corrupt_weight_is_not_blamed_on_the_script() {
    let code = "
import os
log = []
def after_step(model, progress):
    log.append(os.getpid())
    if progress.step == 6:
        try:
            os.mkdir('corrupted')
            model.rare[0] += 1
        except FileExistsError:
            pass";
    let Some(job) = job_with(code) else { return };
    let flags = "--set checks.digest_every_steps=7";
    let corrupted = job.train(&format!("--workers 3 {flags}"));
    let clean = job.train(&format!("--workers 1 {flags}"));
    assert_eq!(corrupted["weights_sha256"], clean["weights_sha256"]);
}

#[test]
#[ignore = "starts PyTorch"]
fn long_loader_processes_hold_no_network_socket() {
    let code = "
import os, pathlib
worker = os.getpid()
def collate(samples):
    tcp = {f'socket:[{line.split()[9]}]' for line in open('/proc/net/tcp')}
    held = lambda pid: tcp & {path.resolve().name for path in pathlib.Path(f'/proc/{pid}/fd').iterdir()}
    if not os.path.exists('checked'):
        assert held(worker) and not held(os.getpid())
        os.mkdir('checked')
    return torch.utils.data.default_collate(samples)";
    let Some(job) = job_with(code) else { return };
    job.train("--workers 1");
    assert!(job.path("checked").exists());
}

#[test]
#[ignore = "trains twice"]
fn long_step_that_is_not_finite_is_skipped_by_all_workers_in_f16() {
    let code = "
def factor(model, progress):
    return float('nan') if progress.step == 3 else 1";
    let Some(job) = job_with(code) else { return };
    let train = |workers| job.train(&format!("--workers {workers} --set training.precision=f16"));
    let (one, two) = (train(1), train(2));
    assert_eq!(two["skipped_steps"]["count"], 1, "{two:#}");
    assert!(two["test_loss"].as_f64() > Some(0.0), "{two:#}");
    assert_eq!(one["weights_sha256"], two["weights_sha256"]);
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_infinite_average_fails_the_job_and_reaches_no_checkpoint() {
    let code = "
def model():
    network = Network(0.0)
    network.average = nn.Parameter(torch.ones(2), requires_grad=False)
    return network
def after_step(model, progress):
    if progress.step == 6:
        model.average.copy_((model.average + 1e5).half())";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    let command = "run train.toml --workers 1";
    job.expect(command, 1, &["average became NaN or infinite in step 7"]);
    let command = format!("{command} --set python.ranks=true");
    job.expect(&command, 1, &["infinite in steps 6 to 10"]);
}
