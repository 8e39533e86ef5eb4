//! `convoy torchrun`: accepts the command line of PyTorch's `torchrun`, and submits it to the
//! cluster as a command job (a job that runs an arbitrary program on each node).

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use convoy_cli::failure::{UsageError, emit};
use convoy_cli::formatting::count;
use convoy_client::JobsClient;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::nearest;
use convoy_common::scheduling::JobRequest;
use convoy_common::spec::CommandSpec;

use super::block_on;
use super::exec::run_command;
use crate::arguments::{ProcessCount, TorchrunArguments};

pub(crate) fn torchrun(arguments: &TorchrunArguments) -> anyhow::Result<ExitCode> {
    check(arguments)?;
    print_notes(arguments);
    let mut command = CommandSpec::new(command_line(arguments));
    command.torchrun = true;
    if let Some(role) = &arguments.role {
        command.role.clone_from(role);
    }
    let workers = arguments.nnodes.min_workers();
    let flags = &arguments.flags;
    let jobs = JobsClient::new(flags.coordinators.caller()?);
    block_on(async {
        command.slots = match arguments.nproc_per_node {
            ProcessCount::Exactly(processes) => processes,
            ProcessCount::WholeNode => {
                node_size(&jobs, workers, &flags.scheduling.request()?).await?
            }
        };
        run_command(jobs, command, workers, flags).await
    })
}

fn check(arguments: &TorchrunArguments) -> Result<(), UsageError> {
    if let Some(rank) = arguments
        .replaced
        .node_rank
        .as_ref()
        .filter(|rank| *rank != "0")
    {
        return Err(UsageError::new(format!(
            "--node-rank {rank} would submit the job a second time"
        ))
        .hint("run this command only once, and Convoy will start it on all nodes"));
    }
    if arguments.virtual_local_rank {
        return Err(
            UsageError::new("--virtual-local-rank is not supported").hint(
                "to let each rank see only its own GPU, use --nproc-per-node 1 and raise --nnodes",
            ),
        );
    }
    let is_file = !arguments.module && !arguments.no_python;
    let script = Path::new(&arguments.script[0]);
    if is_file && script.is_relative() && (!script.exists() || script.starts_with("..")) {
        return Err(UsageError(missing_script(script)));
    }
    Ok(())
}

fn missing_script(script: &Path) -> Diagnostic {
    let error = |headline: String| Diagnostic::error(Code::FILE_NOT_FOUND, headline);
    let change_folder = "run this command from the project's folder";
    if script.starts_with("..") {
        return error(format!(
            "{script:?} is not in the current folder, and only that folder is copied to the nodes"
        ))
        .hint(change_folder);
    }
    let name = script.to_string_lossy();
    if name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.') == "python" {
        return error(format!("expected a script, but got {script:?}")).hint(format!(
            "omit `{name}`, since `convoy torchrun` starts Python itself"
        ));
    }
    let missing = error(format!("there is no file {script:?} in the current folder"));
    match similar_file(script) {
        Some(similar) => missing.hint(format!("did you mean {similar:?}?")),
        None => missing.hint(format!("check the path, or {change_folder}")),
    }
}

/// A file in the folder of `path` whose name is nearly the same.
fn similar_file(path: &Path) -> Option<PathBuf> {
    let entries = Path::new(".").join(path.parent()?).read_dir().ok()?;
    let files = entries.flatten().filter(|entry| entry.path().is_file());
    let names = Vec::from_iter(files.filter_map(|file| file.file_name().into_string().ok()));
    let name = nearest(
        path.file_name()?.to_str()?,
        names.iter().map(String::as_str),
    )?;
    Some(path.with_file_name(name))
}

fn print_notes(arguments: &TorchrunArguments) {
    let replaced = &arguments.replaced.names;
    if !replaced.is_empty() {
        emit(&Diagnostic::note(format!(
            "ignoring {}: Convoy schedules and starts the ranks itself, and collects their logs",
            replaced.join(", ")
        )));
    }
    let min = arguments.nnodes.min_workers();
    if min < arguments.nnodes.max {
        emit(&Diagnostic::note(format!(
            "elastic node ranges are not supported for commands; using --nnodes {min}"
        )));
    }
    let flags = &arguments.flags;
    if min > 1 && (flags.max_restarts > 0 || flags.resumable) && flags.files_in.is_none() {
        emit(
            &Diagnostic::note(
                "each node has its own copy of this folder, so a checkpoint that one node saves \
                 there is not visible to the others",
            )
            .hint("if all ranks need to read it, add --files-in SHARED_FOLDER"),
        );
    }
}

fn command_line(arguments: &TorchrunArguments) -> Vec<String> {
    let interpreter: &[&str] = if arguments.no_python {
        &[]
    } else if arguments.module {
        &["python", "-u", "-m"]
    } else {
        &["python", "-u"]
    };
    let words = interpreter.iter().map(ToString::to_string);
    words.chain(arguments.script.iter().cloned()).collect()
}

/// Returns the largest number of processes per node that `wanted` eligible nodes can all run. A
/// node has one slot per process.
async fn node_size(jobs: &JobsClient, wanted: u32, request: &JobRequest) -> anyhow::Result<u32> {
    let mut nodes = jobs.list_nodes().await?;
    nodes.retain(|node| node.lost.is_none() && request.matches(&node.labels));
    nodes.sort_by_key(|node| std::cmp::Reverse(node.slots));
    // With the largest nodes first, the `wanted`-th is the smallest that the job must use.
    let smallest = nodes.get(wanted as usize - 1).ok_or_else(|| {
        let wanted = count(wanted.into(), "whole node");
        let present = count(nodes.len() as u64, "node");
        let headline = format!("the job needs {wanted}, but can use only {present}");
        Diagnostic::error(Code::TOO_FEW_SLOTS, headline).hint(
            "lower --nnodes, or set --nproc-per-node to a number so that several of them can share \
             a machine",
        )
    })?;
    emit(&Diagnostic::note(format!(
        "using --nproc-per-node {}",
        smallest.slots
    )));
    Ok(smallest.slots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_script_gets_the_hint_for_its_mistake() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("train.py"), "").unwrap();
        for (script, hint) in [
            ("python3.12".into(), "omit `python3.12`"),
            ("../train.py".into(), "from the project's folder"),
            (folder.path().join("trian.py"), "train.py\"?"),
            (folder.path().join("other.sh"), "check the path"),
        ] {
            let error = missing_script(&script);
            assert!(error.hints[0].contains(hint), "{error}");
        }
    }
}
