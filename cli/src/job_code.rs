//! Support for changing a job's code. The `--code` flag replaces the folder that a job's script
//! comes from. A fork (a job that continues from another job's checkpoint) may thus run different
//! code than its parent, so this module also lists which code trained which steps.

use std::path::Path;

use anyhow::{Context, ensure};
use convoy_cli::failure::UsageError;
use convoy_cli::formatting::{grouped, printable};
use convoy_common::inputs::InputKind;
use convoy_common::spec::{EarlierCode, ForkSpec, JobSpec, MAX_EARLIER_CODE};
use convoy_proto::v1;

/// Makes `spec` use the script in `folder`, and that folder as the job's code.
pub(crate) fn replace(spec: &mut JobSpec, folder: &Path) -> anyhow::Result<()> {
    let no_script = || UsageError::new("--code requires a job with a Python script".to_owned());
    let python = spec.python.as_mut().ok_or_else(no_script)?;
    let shown = folder.display();
    let folder = folder.canonicalize();
    let folder = folder.with_context(|| format!("--code {shown} can't be opened"))?;
    python.move_to(&folder);
    let script = python.script.strip_prefix(&folder)?.display();
    ensure!(
        python.script.is_file(),
        UsageError::new(printable(&format!(
            "--code {shown}: expected the folder that contains the job's script, {script}"
        )))
    );
    Ok(())
}

/// Returns the code versions of a job's ancestors and then its own, oldest first. `fork` comes from
/// the job's spec.
pub(crate) fn history(view: &v1::JobView, fork: Option<&ForkSpec>) -> Vec<EarlierCode> {
    let mut entries = fork.map_or_else(Vec::new, |fork| fork.earlier_code.clone());
    let mut inputs = view.inputs.iter().cloned().map(convoy_status::Input::from);
    // For a job with a script, the input of kind `Network` is its code.
    let code = inputs.find(|input| input.kind == InputKind::Network.to_string());
    entries.extend(code.map(|code| EarlierCode {
        job: view.job_id.clone(),
        first_step: fork.map_or(0, |fork| fork.step) + 1,
        digest: code.id,
    }));
    // Keep only the newest `MAX_EARLIER_CODE` entries.
    entries.split_off(entries.len().saturating_sub(MAX_EARLIER_CODE))
}

/// Returns one line per code version in a fork's history, or nothing if the spec records no earlier
/// code.
pub(crate) fn history_lines(view: &v1::JobView, fork: Option<&ForkSpec>) -> Vec<String> {
    if fork.is_none_or(|fork| fork.earlier_code.is_empty()) {
        return Vec::new();
    }
    let mut entries = history(view, fork);
    entries.dedup_by(|later, earlier| later.digest == earlier.digest);
    let line = |code: EarlierCode| {
        let step = grouped(code.first_step);
        let EarlierCode { job, digest, .. } = code;
        printable(&format!("from step {step}: {digest:.12}, of job {job}"))
    };
    entries.into_iter().map(line).collect()
}
