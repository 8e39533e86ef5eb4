//! Generates `docs/reference/commands.md` from the output of `--help`, and checks that it is up to
//! date.

use crate::fixture::TestDir;
use crate::generated_page::assert_up_to_date;

const INTRO: &str = "# Commands

This page is generated from `--help`. [Command line](command-line.md) explains how commands find a
cluster, and lists the variables that they read.
";

/// Its subcommands are left out, because most are passed on to a separate program for developers.
const BENCH_COMMAND: &str = "bench";

#[test]
fn commands_page_matches_the_help() {
    let sections = render_command(&TestDir::new(), &[]);
    assert_up_to_date("docs/reference/commands.md", &format!("{INTRO}{sections}"));
}

/// Renders the help of `command`, followed by that of its subcommands.
fn render_command(dir: &TestDir, command: &[&str]) -> String {
    let output = dir.convoy(&[command, &["--help"]].concat());
    assert_eq!(output.code, Some(0), "{command:?}: {}", output.stderr);
    let title = [&["convoy"], command].concat().join(" ");
    let lines: Vec<&str> = output.stdout.lines().map(str::trim_end).collect();
    let mut text = format!("\n## `{title}`\n\n```text\n{}\n```\n", lines.join("\n"));
    if command != [BENCH_COMMAND] {
        for subcommand in subcommands(&output.stdout) {
            text += &render_command(dir, &[command, &[subcommand]].concat());
        }
    }
    text
}

/// The names listed under `Commands:`, without clap's own `help`.
fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    help.lines()
        .skip_while(|line| *line != "Commands:")
        .skip(1)
        .take_while(|line| !line.is_empty())
        .filter_map(|line| line.split_whitespace().next())
        .filter(|name| *name != "help")
}
