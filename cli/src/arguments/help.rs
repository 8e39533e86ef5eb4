//! The layout of `convoy --help`. clap can't group subcommands itself.

const FIRST_STEPS: &str = "  \
  convoy demo                            Train an example model
  convoy new train.py --workers 2        Create train.toml for your script
  convoy new photos --workers 2          Create photos.toml for a folder of images
  convoy run train.toml --workers 2      Train on this machine
  convoy cluster init                    Start a cluster on this host
  convoy submit train.toml --workers 2   Train on a cluster
";

#[rustfmt::skip]
const GROUPS: &[(&str, &[&str])] = &[
    ("Setup", &["demo", "setup", "doctor", "completions"]),
    ("Job spec", &["new", "validate", "data", "model", "schema"]),
    ("Training", &["run", "submit", "exec", "torchrun", "sweep", "fork", "resubmit"]),
    ("Monitoring", &["ps", "runs", "describe", "logs", "events", "metrics", "top", "dashboard", "track"]),
    ("Job control", &["pause", "resume", "cancel", "scale", "priority", "rm", "prune"]),
    ("Trained model", &["finish", "fetch", "predict", "evaluate", "export", "checkpoint"]),
    ("Debugging", &["stack", "profile", "replay", "samples", "verify", "verify-port", "audit"]),
    ("Cluster", &["cluster", "join", "nodes", "drain", "forget", "kubernetes"]),
    ("User", &["login", "user", "token", "quota", "limit", "usage"]),
    ("Testing", &["chaos", "bench"]),
];

const EXIT_CODES: &str = "  \
  0  Success
  1  The job failed or does not exist, or the cluster is unreachable or refused the request
  2  Invalid command line, job spec or configuration
  `run` and `submit --wait` exit with 130 after Ctrl-C, 143 after SIGTERM and 129 after SIGHUP.
  `exec` and `torchrun` return the exit code of their command.
";

/// Returns a template for [`clap::Command::help_template`].
pub(super) fn template(convoy: &clap::Command) -> String {
    let heading = convoy.get_styles().get_header();
    let section = |title: &str, body: &str| format!("\n{heading}{title}:{heading:#}\n{body}");
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    text += &section("First steps", FIRST_STEPS);
    for (task, names) in GROUPS {
        text += &section(&format!("{task} commands"), &command_list(convoy, names));
    }
    text += &section(
        "Other commands",
        &command_line(convoy, "help", "Show the help of a command"),
    );
    text += &section("Options", "{options}\n");
    text + &section("Exit codes", EXIT_CODES)
}

fn command_list(convoy: &clap::Command, names: &[&str]) -> String {
    let mut list = String::new();
    for command in names.iter().filter_map(|name| convoy.find_subcommand(name)) {
        let about = command.get_about().unwrap_or_default().to_string();
        list += &command_line(convoy, command.get_name(), &about);
    }
    list
}

fn command_line(convoy: &clap::Command, name: &str, about: &str) -> String {
    let literal = convoy.get_styles().get_literal();
    format!("  {literal}{name:<11}{literal:#}  {about}\n")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::arguments::Arguments;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let convoy = Arguments::command();
        let mut all = Vec::from_iter(convoy.get_subcommands().map(clap::Command::get_name));
        let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| *names).copied());
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, all);
    }
}
