//! Validates a job with `[python]`. The user's script then defines the model, loss and optimizer,
//! so the keys that configure Convoy's built-in ones are rejected, each with a hint on what to do
//! instead.

use super::path;
use crate::document::Finding;
use crate::spec::{JobSpec, Precision, PythonSpec, ScriptForm, is_default};

const IN_MODEL: &str = "remove it: the script's model() builds the model";
const IN_LOSS: &str = "remove it, and implement this feature in the script's loss()";
const IN_OPTIMIZER: &str = "remove it: the script's optimizer() creates the optimizer and scheduler. Use python.parameters to pass it arguments, and python.clip_norm to clip gradients";
const IN_MEMORY_FORMAT: &str = "remove it, and call .to(memory_format=...) in the script's model()";

/// Keys that a spec file must not set at all, each with a hint. Even their default values would
/// suggest behavior that the script doesn't have.
pub(in crate::spec) const REPLACED_BY_SCRIPT: [(&str, &str); 3] = [
    ("optimizer", IN_OPTIMIZER),
    ("schedule", IN_OPTIMIZER),
    ("training.memory_format", IN_MEMORY_FORMAT),
];

/// A key, whether the spec sets it, and what to do instead.
type IgnoredKey = (&'static str, bool, &'static str);

pub(super) fn check(spec: &JobSpec) -> Vec<Finding> {
    let keys = [model_keys(spec), training_keys(spec), data_keys(spec)];
    let set_keys = keys.into_iter().flatten().filter(|(_, is_set, _)| *is_set);
    let mut findings = Vec::from_iter(set_keys.map(|(key, _, hint)| ignored(key, hint)));
    findings.extend(check_step_form(spec));
    findings.extend(check_sampler(spec));
    findings.extend(check_decode(spec));
    findings.extend(check_main(spec));
    findings.extend(spec.python.as_ref().and_then(check_edition));
    findings.extend(spec.python.as_ref().and_then(check_load_best));
    findings
}

/// A script with `form = "step"` runs its own optimizer update, so Convoy can neither clip nor
/// scale its gradients. A Trainer does both, and its adapter compares these keys with it.
fn check_step_form(spec: &JobSpec) -> Vec<Finding> {
    let python = spec.python.as_ref();
    let Some(python) = python.filter(|python| python.form == ScriptForm::Step && !python.main)
    else {
        return Vec::new();
    };
    let reason = "has no effect with python.form = \"step\"";
    let mut findings = Vec::new();
    if python.clip_norm.is_some() {
        let note = "remove it, and call clip_grad_norm_() in the script's step()";
        findings.push(Finding::key(path("python.clip_norm"), reason).note(note));
    }
    if spec.training.precision == Precision::F16 {
        let note = "set it to \"pytorch\", and use torch.autocast and a GradScaler in step()";
        findings.push(Finding::value(path("training.precision"), reason).note(note));
    }
    findings
}

fn check_sampler(spec: &JobSpec) -> Option<Finding> {
    (spec.has_sampler() && spec.data.is_some()).then(|| {
        Finding::key(
            path("python.sampler"),
            "only applies to data from the script's own dataset()",
        )
        .note("remove this key, or the table [data]")
    })
}

fn check_decode(spec: &JobSpec) -> Option<Finding> {
    (spec.has_decode() && spec.data.is_none()).then(|| {
        Finding::key(path("python.decode"), "needs the table [data]")
            .note("set data.train to tar shards or Parquet files, or remove this key")
    })
}

fn check_main(spec: &JobSpec) -> Option<Finding> {
    let is_main = spec.python.as_ref().is_some_and(|python| python.main);
    (is_main && spec.data.is_some() && !spec.has_decode()).then(|| {
        Finding::key(
            path("python.main"),
            "can't be used with [data], because the script's Trainer loads its own data",
        )
        .note("remove this key, or the table [data]")
    })
}

/// Parsing has dropped the valid value.
fn check_edition(python: &PythonSpec) -> Option<Finding> {
    python.edition.map(|edition| {
        let reason = format!("edition {edition} is not supported: all scripts have the same rules");
        Finding::key(path("python.edition"), reason).note(
            "remove this key, and run `convoy validate`. It names what the script must change, or \
             list in python.accept",
        )
    })
}

fn check_load_best(python: &PythonSpec) -> Option<Finding> {
    (python.load_best && !python.main).then(|| {
        Finding::key(path("python.load_best"), "needs python.main = true")
            .note("remove it, and get the best model with `convoy fetch --best`")
    })
}

pub(in crate::spec) fn ignored(key: &str, hint: &str) -> Finding {
    Finding::key(path(key), "has no effect with [python]").note(hint)
}

fn model_keys(JobSpec { model, fork, .. }: &JobSpec) -> Vec<IgnoredKey> {
    let load = "remove it, and call load_state_dict() in the script's model()";
    let freeze = "remove it, and call requires_grad_(False) or eval() in the script";
    vec![
        ("model.name", model.name.is_some(), IN_MODEL),
        ("model.file", model.file.is_some(), IN_MODEL),
        ("model.stem", !is_default(&model.stem), IN_MODEL),
        ("model.dropout", model.dropout > 0.0, IN_MODEL),
        // A fork has `model.init` too: there it holds the parent job's state.
        ("model.init", model.init.is_some() && fork.is_none(), load),
        ("model.freeze", !is_default(&model.freeze), freeze),
        ("model.freeze_epochs", model.freeze_epochs.is_some(), freeze),
        ("model.freeze_batch_norm", model.freeze_batch_norm, freeze),
    ]
}

fn training_keys(spec: &JobSpec) -> Vec<IgnoredKey> {
    let training = &spec.training;
    let has_format = !is_default(&training.memory_format);
    let smooths = training.label_smoothing > 0.0;
    let weighs = !training.class_weights.is_empty();
    let balances = !is_default(&training.balance_classes);
    let has_gamma = training.focal_gamma.is_some();
    let is_adversarial = training.adversarial_epsilon.is_some();
    let is_split = training.gpus_per_worker() > 1;
    let save_memory = "remove it; to save memory, raise training.data_shards or use \
         torch.utils.checkpoint in the script";
    vec![
        ("optimizer", spec.optimizer.is_some(), IN_OPTIMIZER),
        ("schedule", !is_default(&spec.schedule), IN_OPTIMIZER),
        ("training.memory_format", has_format, IN_MEMORY_FORMAT),
        ("training.loss", !is_default(&training.loss), IN_LOSS),
        ("training.label_smoothing", smooths, IN_LOSS),
        ("training.class_weights", weighs, IN_LOSS),
        ("training.balance_classes", balances, IN_LOSS),
        ("training.focal_gamma", has_gamma, IN_LOSS),
        ("training.gce_q", training.gce_q.is_some(), IN_LOSS),
        ("training.adversarial_epsilon", is_adversarial, IN_LOSS),
        ("training.recompute", training.recompute, save_memory),
        ("training.gpus_per_worker", is_split, save_memory),
    ]
}

fn data_keys(spec: &JobSpec) -> Vec<IgnoredKey> {
    let needs_data = "remove it, or add a [data] table: it only applies to Convoy's data loader";
    // Removing the key is not enough if a preset sets it.
    let on_batches = "set it to 0, and apply this augmentation to the batch in the script's loss()";
    let has_cache = spec.training.image_cache_mb.is_some();
    match &spec.data {
        Some(data) => vec![
            ("data.augment.mixup", data.augment.mixup > 0.0, on_batches),
            ("data.augment.cutmix", data.augment.cutmix > 0.0, on_batches),
            ("data.augment.erase", data.augment.erase > 0.0, on_batches),
        ],
        None => vec![
            ("model.task", !is_default(&spec.model.task), needs_data),
            ("model.classes", spec.model.classes.is_some(), needs_data),
            ("training.image_cache_mb", has_cache, needs_data),
        ],
    }
}
