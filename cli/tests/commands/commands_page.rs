//! Generates `docs/reference/commands.md` from the output of `--help`, and checks that it is up to
//! date.

use std::collections::BTreeMap;

use crate::fixture::TestDir;
use crate::generated_page::assert_up_to_date;

const INTRO: &str = "# Commands

This page is generated from `--help`. [Command line](command-line.md) explains how commands find a
cluster, and lists the variables that they read. Every command accepts `--help` and `--version`.
";

/// Its subcommands are left out, because most are for developers.
const BENCH_COMMAND: &str = "bench";

/// A flag that at least this many commands describe in the same words is printed only once.
const MIN_SHARING_COMMANDS: usize = 10;

/// clap indents the descriptions of flags by more than this.
const MAX_FLAG_INDENT: usize = 6;

struct HelpPage {
    title: String,
    /// Each is a flag with its description, or any other line.
    entries: Vec<String>,
}

#[test]
fn commands_page_matches_the_help() {
    let pages = help_pages(&TestDir::new(), &[]);
    let shared = shared_flags(&pages);
    let mut text = INTRO.to_owned();
    for page in &pages {
        text += &render(page, &shared);
    }
    let descriptions = shared.join("\n");
    text += &format!("\n## Shared flags\n\n```text\n{descriptions}\n```\n");
    assert_up_to_date("docs/reference/commands.md", &text);
}

/// The help of `command`, followed by that of its subcommands.
fn help_pages(dir: &TestDir, command: &[&str]) -> Vec<HelpPage> {
    let output = dir.convoy(&[command, &["--help"]].concat());
    assert_eq!(output.code, Some(0), "{command:?}: {}", output.stderr);
    let mut pages = vec![HelpPage {
        title: [&["convoy"], command].concat().join(" "),
        entries: entries(&output.stdout),
    }];
    if command != [BENCH_COMMAND] {
        for subcommand in subcommands(&output.stdout) {
            pages.extend(help_pages(dir, &[command, &[subcommand]].concat()));
        }
    }
    pages
}

/// The names in all lists of commands, without clap's own `help`.
fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    help.split("\n\n")
        .filter_map(|section| section.split_once('\n'))
        .filter(|(heading, _)| heading.to_lowercase().ends_with("commands:"))
        .flat_map(|(_, list)| list.lines())
        .filter_map(|line| line.split_whitespace().next())
        .filter(|name| *name != "help")
}

fn entries(help: &str) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    let mut follows_empty_line = false;
    for line in help.lines().map(str::trim_end) {
        let indent = line.len() - line.trim_start().len();
        if indent > MAX_FLAG_INDENT {
            *entries.last_mut().expect("a flag precedes its description") += &format!("\n{line}");
        } else if indent == 0 && follows_empty_line {
            entries.push(format!("\n{line}"));
        } else if !line.is_empty() {
            entries.push(line.to_owned());
        }
        follows_empty_line = line.is_empty();
    }
    entries.retain(|entry| !matches!(flag_name(entry), Some("--help" | "--version")));
    entries
}

fn flag_name(entry: &str) -> Option<&str> {
    let mut spellings = entry
        .split_whitespace()
        .take_while(|word| word.starts_with('-'));
    spellings.find(|word| word.starts_with("--"))
}

/// clap lays the same flag out differently on different pages.
fn on_one_line(entry: &str) -> String {
    Vec::from_iter(entry.split_whitespace()).join(" ")
}

/// Returns one entry per shared flag.
fn shared_flags(pages: &[HelpPage]) -> Vec<String> {
    let mut uses: BTreeMap<String, Vec<&String>> = BTreeMap::new();
    for entry in pages.iter().flat_map(|page| &page.entries) {
        if flag_name(entry).is_some() {
            uses.entry(on_one_line(entry)).or_default().push(entry);
        }
    }
    uses.retain(|_, entries| entries.len() >= MIN_SHARING_COMMANDS);
    let mut shared = Vec::from_iter(uses.values().map(|entries| entries[0].clone()));
    shared.dedup_by(|later, first| flag_name(later) == flag_name(first));
    shared
}

fn render(page: &HelpPage, shared: &[String]) -> String {
    let mut own_entries = Vec::new();
    let mut shared_names = Vec::new();
    for entry in &page.entries {
        if shared
            .iter()
            .any(|flag| on_one_line(flag) == on_one_line(entry))
        {
            shared_names.extend(flag_name(entry));
        } else {
            own_entries.push(entry.as_str());
        }
    }
    let help = own_entries.join("\n");
    let is_bare_heading = |section: &str| section.ends_with(':') && !section.contains('\n');
    let sections = Vec::from_iter(
        help.split("\n\n")
            .filter(|section| !is_bare_heading(section)),
    );
    let mut text = format!(
        "\n## `{}`\n\n```text\n{}\n```\n",
        page.title,
        sections.join("\n\n")
    );
    if !shared_names.is_empty() {
        text += &format!(
            "\n[Shared flags](#shared-flags): `{}`\n",
            shared_names.join("`, `")
        );
    }
    text
}
