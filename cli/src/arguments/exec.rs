//! Arguments of `convoy exec`, and the flags that it shares with `convoy torchrun`.

use std::path::PathBuf;

use clap::Args;
use convoy_cli::arguments::ClusterFlags;
use convoy_common::limits::{MAX_DATA_SHARDS, MAX_SLOTS};

use super::SchedulingFlags;

#[derive(Debug, Args)]
pub(crate) struct ExecArguments {
    /// Number of slots (GPUs) that the command gets on one node.
    #[arg(long, visible_alias = "gpus", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SLOTS)))]
    pub(crate) slots: u32,
    /// Run this many copies together, each with its own slots.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_DATA_SHARDS)))]
    pub(crate) workers: u32,
    #[command(flatten)]
    pub(crate) flags: CommandFlags,
    /// The program and its arguments. They are not interpreted by a shell.
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    pub(crate) command: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct CommandFlags {
    /// The job's name. Default: the name of the script or program.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Print the job's id and return, instead of following its output.
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Set a variable for the command. A name alone passes your own value. May be repeated.
    #[arg(short, long, value_name = "NAME[=VALUE]", value_parser = variable)]
    pub(crate) env: Vec<(String, String)>,
    /// Run the command with the packages in this file: a uv.lock, requirements.txt, pyproject.toml
    /// or pylock.toml, or a script with inline metadata. Default: the packages installed in the
    /// node's Python.
    #[arg(long, value_name = "FILE")]
    pub(crate) packages: Option<PathBuf>,
    /// The Python version for --packages, such as 3.12. Default: the version in .python-version, or
    /// else that of your Python.
    #[arg(long, value_name = "VERSION", requires = "packages")]
    pub(crate) python_version: Option<String>,
    /// The oldest glibc of the nodes for --packages, such as manylinux_2_35 for Ubuntu 22.04.
    /// Default: manylinux_2_28.
    #[arg(long, value_name = "TAG", requires = "packages")]
    pub(crate) platform: Option<String>,
    /// The project to install, if --packages is the uv.lock of a workspace.
    #[arg(long, value_name = "NAME", requires = "packages")]
    pub(crate) workspace_member: Option<String>,
    /// Optional dependencies of the project in --packages. May be repeated.
    #[arg(long, value_name = "NAME", requires = "packages")]
    pub(crate) extra: Vec<String>,
    /// Run the command in this Python environment, which an admin has installed on the nodes.
    #[arg(long, value_name = "NAME", conflicts_with = "packages")]
    pub(crate) environment: Option<String>,
    /// Maximum number of times to restart all processes after one fails.
    #[arg(long, alias = "max_restarts", value_name = "N", default_value_t = 0)]
    pub(crate) max_restarts: u32,
    /// Observe the program's PyTorch optimizer steps: show their number and speed, report stalls,
    /// and answer `convoy stack`.
    #[arg(long)]
    pub(crate) watch: bool,
    /// Stop a run that hangs, and count that as a failure for --max-restarts. Implies --watch.
    #[arg(long)]
    pub(crate) fail_on_hang: bool,
    /// The longest time without progress before a run counts as hung. Implies --watch.
    /// Default: 300.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pub(crate) step_timeout: Option<u32>,
    /// Declare that the command continues from its own checkpoint, so it may be paused and
    /// preempted.
    #[arg(long)]
    pub(crate) resumable: bool,
    /// An argument to add on every restart. May be repeated.
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    pub(crate) restart_arg: Vec<String>,
    /// Where nodes keep the job's copy of the current folder. Use a shared folder if all nodes must
    /// see the files that the command writes. Default: in each node's work folder.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) files_in: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) scheduling: SchedulingFlags,
    #[command(flatten)]
    pub(crate) coordinators: ClusterFlags,
}

fn variable(text: &str) -> Result<(String, String), &'static str> {
    if let Some((name, value)) = text.split_once('=') {
        return Ok((name.to_owned(), value.to_owned()));
    }
    let value = std::env::var(text)
        .map_err(|_| "this environment variable is not set: export it, or write NAME=VALUE")?;
    Ok((text.to_owned(), value))
}
