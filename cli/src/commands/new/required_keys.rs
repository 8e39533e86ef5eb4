//! Refuses to write a script's spec without a length, a batch size or the metric of its early
//! stopping. Convoy has no defaults for these, since any would be a training that nobody wrote.

use convoy_cli::failure::UsageError;
use convoy_cli::formatting::{count, printable};
use convoy_common::script::ScriptReport;

use super::chosen_keys::{BATCH, BEST_BY, EPOCHS, MAIN, PATIENCE, STEPS, is_given};
use super::script_template::Template;
use crate::arguments::NewArguments;
use crate::script_check::gpu_memory_bytes;
use crate::shards::samples_that_fit;

/// The GPU memory to assume if this machine has no GPU. It is that of a T4, the smallest GPU that
/// clouds offer.
const ASSUMED_GPU_BYTES: u64 = 16 << 30;

pub(super) fn check(
    template: &Template,
    report: &ScriptReport,
    arguments: &NewArguments,
) -> Result<(), UsageError> {
    let is_known = |key| template.chosen.has(key) || is_given(&arguments.settings, key);
    let (mut missing, mut flags) = (Vec::new(), Vec::new());
    if !is_known(EPOCHS) && !is_known(STEPS) {
        missing.push("length");
        flags.push(format!("--set {EPOCHS}=N (or {STEPS}=N)"));
    }
    if !is_known(BATCH) && report.stated_batch.is_none() {
        missing.push("batch size");
        let meaning = describe_batch(template.data_shards(), report, arguments.gpus);
        flags.push(format!("--set {BATCH}=N ({meaning})"));
    }
    let stops_early = template.chosen.has(PATIENCE) && !template.chosen.has(MAIN);
    if stops_early && !is_known(BEST_BY) && report.metrics.len() > 1 {
        missing.push("metric for the early stopping");
        let names = printable(&report.metrics.join(", "));
        flags.push(format!("--set {BEST_BY}=NAME (one of {names})"));
    }
    if missing.is_empty() {
        return Ok(());
    }
    let headline = format!(
        "{} does not clearly state the {} of its training",
        arguments.folder.display(),
        missing.join(" or the ")
    );
    let position = match arguments.script_arguments.is_empty() {
        true => "",
        false => "before the --, ",
    };
    Err(UsageError::new(headline).hint(format!("{position}add {}", flags.join(" and "))))
}

fn describe_batch(data_shards: u32, report: &ScriptReport, on_gpus: bool) -> String {
    let mut text = "the samples of a step".to_owned();
    if data_shards > 1 {
        text += &format!(", which {data_shards} data shards divide among themselves");
    }
    if !on_gpus {
        return text;
    }
    let bytes = gpu_memory_bytes().unwrap_or(ASSUMED_GPU_BYTES);
    if let Some(samples) = samples_that_fit(report, bytes) {
        let (samples, gib) = (count(samples, "sample"), bytes.div_ceil(1 << 30));
        text += &format!("; a GPU with {gib} GiB holds about {samples}");
    }
    text
}
