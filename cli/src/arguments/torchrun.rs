//! Arguments of `convoy torchrun`: those of PyTorch's torchrun (`torch/distributed/run.py`), plus
//! the flags shared with `convoy exec`.

use std::str::FromStr;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use convoy_common::limits::MAX_SLOTS;
use convoy_common::scheduling::WorkerRange;

use super::CommandFlags;

/// The torchrun options that are accepted but ignored, because Convoy handles these things itself.
/// Each is listed in both spellings.
const REPLACED_OPTIONS: [(&str, &str); 22] = [
    ("duplicate-stderr-filters", "duplicate_stderr_filters"),
    ("duplicate-stdout-filters", "duplicate_stdout_filters"),
    ("event-log-handler", "event_log_handler"),
    ("exit-barrier-timeout", "exit_barrier_timeout"),
    ("local-addr", "local_addr"),
    ("local-ranks-filter", "local_ranks_filter"),
    ("log-dir", "log_dir"),
    ("log-line-prefix-template", "log_line_prefix_template"),
    ("logs-specs", "logs_specs"),
    ("master-addr", "master_addr"),
    ("master-port", "master_port"),
    ("monitor-interval", "monitor_interval"),
    ("node-rank", "node_rank"),
    ("numa-binding", "numa_binding"),
    ("print-completion", "print_completion"),
    ("rdzv-backend", "rdzv_backend"),
    ("rdzv-conf", "rdzv_conf"),
    ("rdzv-endpoint", "rdzv_endpoint"),
    ("rdzv-id", "rdzv_id"),
    ("shutdown-timeout", "shutdown_timeout"),
    ("signals-to-handle", "signals_to_handle"),
    ("start-method", "start_method"),
];

// Like argparse, this accepts abbreviated and repeated flags. The aliases are abbreviations that
// were released before a newer flag made them ambiguous.
#[derive(Debug, Args)]
#[command(infer_long_args = true, args_override_self = true)]
#[command(
    mut_arg("extra", |flag| flag.alias("ex")),
    mut_arg("files_in", |flag| flag.alias("f")),
    mut_arg("log-dir", |flag| flag.aliases(["log-", "log_"])),
    mut_arg("priority", |flag| flag.aliases(["pr", "pri"]))
)]
pub(crate) struct TorchrunArguments {
    /// Groups of processes, each on one node. For a range, the minimum is used.
    #[arg(
        long,
        value_name = "N|MIN:MAX",
        default_value = "1",
        env = "PET_NNODES"
    )]
    pub(crate) nnodes: WorkerRange,
    /// Processes in each group, each with one slot. `gpu`, `cpu` and `auto` take whole nodes.
    #[arg(
        long,
        alias = "nproc_per_node",
        value_name = "N",
        default_value = "1",
        env = "PET_NPROC_PER_NODE"
    )]
    pub(crate) nproc_per_node: ProcessCount,
    /// The value of ROLE_NAME.
    #[arg(long)]
    pub(crate) role: Option<String>,
    /// Run SCRIPT as a module, like `python -m`.
    #[arg(short, long, conflicts_with = "no_python")]
    pub(crate) module: bool,
    /// Run SCRIPT directly, without Python.
    #[arg(long, alias = "no_python")]
    pub(crate) no_python: bool,
    #[arg(long, alias = "virtual_local_rank", hide = true)]
    pub(crate) virtual_local_rank: bool,
    #[command(flatten)]
    pub(crate) replaced: ReplacedFlags,
    #[command(flatten)]
    pub(crate) flags: CommandFlags,
    /// The script and its arguments.
    #[arg(value_name = "SCRIPT", required = true, trailing_var_arg = true)]
    pub(crate) script: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum ProcessCount {
    Exactly(u32),
    WholeNode,
}

impl FromStr for ProcessCount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if ["auto", "cpu", "gpu"].contains(&text) {
            return Ok(Self::WholeNode);
        }
        let count = text
            .parse()
            .ok()
            .filter(|count| (1..=MAX_SLOTS).contains(count));
        count
            .map(Self::Exactly)
            .ok_or_else(|| format!("expected a number from 1 to {MAX_SLOTS}, or gpu"))
    }
}

/// The flags on the command line that are accepted and ignored.
#[derive(Debug)]
pub(crate) struct ReplacedFlags {
    pub(crate) names: Vec<String>,
    pub(crate) node_rank: Option<String>,
}

fn replaced_flags() -> Vec<Arg> {
    let flag = |name: &'static str| Arg::new(name).long(name).hide(true);
    let mut flags = vec![
        flag("standalone").action(ArgAction::SetTrue),
        flag("run-path")
            .alias("run_path")
            .action(ArgAction::SetTrue),
        flag("redirects").short('r'),
        flag("tee").short('t'),
    ];
    flags.extend(REPLACED_OPTIONS.map(|(name, alias)| flag(name).alias(alias)));
    flags
}

impl Args for ReplacedFlags {
    fn augment_args(command: Command) -> Command {
        command.args(replaced_flags())
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ReplacedFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = replaced_flags();
        flags.retain(|flag| {
            matches.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine)
        });
        Ok(Self {
            names: flags
                .iter()
                .map(|flag| format!("--{}", flag.get_id()))
                .collect(),
            node_rank: matches.get_one("node-rank").cloned(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use crate::arguments::Arguments;

    /// The long flags of cluster version 7, whose abbreviations must keep their meaning. Most can
    /// also be written with underscores.
    const RELEASED_FLAGS: &str = "nnodes nproc-per-node role module no-python virtual-local-rank \
        standalone run-path redirects tee duplicate-stderr-filters duplicate-stdout-filters \
        event-log-handler local-addr local-ranks-filter log-dir logs-specs master-addr master-port \
        monitor-interval node-rank numa-binding rdzv-backend rdzv-conf rdzv-endpoint rdzv-id \
        signals-to-handle start-method name detach env packages python-version extra environment \
        max-restarts resumable restart-arg files-in priority require time-limit coordinator \
        cluster cluster-key credentials help version";

    fn accepts(flags: &str) -> bool {
        let line = format!("convoy torchrun {flags} train.py");
        Arguments::try_parse_from(line.split(' ')).is_ok()
    }

    #[test]
    fn flags_of_newer_torchruns_are_accepted() {
        for flags in [
            "--shutdown-timeout 60",
            "--exit_barrier_timeout=1.5",
            "--log-line-prefix-template ${rank}:",
            "--print-completion zsh",
            "--packages requirements.txt --ex gpu --pri low --monitor 5 --log_ logs",
        ] {
            assert!(accepts(flags), "{flags}");
        }
    }

    #[test]
    fn released_abbreviations_keep_their_meaning() {
        let mut convoy = Arguments::command();
        convoy.build();
        let torchrun = convoy.find_subcommand("torchrun").unwrap();
        // As in clap, an exact name wins, and otherwise only one flag may begin with `prefix`.
        let resolve = |prefix: &str| {
            let mut candidates = Vec::new();
            for flag in torchrun.get_arguments() {
                let mut names = flag.get_all_aliases().unwrap_or_default();
                names.extend(flag.get_long());
                if names.contains(&prefix) {
                    return flag.get_long();
                }
                if names.iter().any(|name| name.starts_with(prefix)) {
                    candidates.extend(flag.get_long());
                }
            }
            (candidates.len() == 1).then(|| candidates[0])
        };
        for flag in RELEASED_FLAGS.split(' ') {
            for prefix in (1..=flag.len()).map(|length| &flag[..length]) {
                let released = RELEASED_FLAGS.split(' ');
                if released.filter(|other| other.starts_with(prefix)).count() == 1 {
                    assert_eq!(resolve(prefix), Some(flag), "--{prefix}");
                }
            }
        }
    }
}
