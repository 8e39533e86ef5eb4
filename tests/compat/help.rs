//! The commands, flags and flag values of the last release are in today's help.

use std::collections::BTreeSet;

use crate::release::{RELEASES, stdout};

/// clap indents subcommands and flags by at most this, and their descriptions by more.
const MAX_ENTRY_INDENT: usize = 6;

/// Lists the subcommands, flags and possible values on one help page, each prefixed by `command`.
fn help_items(command: &str, page: &str) -> BTreeSet<String> {
    let mut items = Vec::new();
    let (mut heading, mut entry) = ("", "");
    for line in page.lines().filter(|line| !line.trim().is_empty()) {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        if indent == 0 {
            heading = text;
        } else if indent > MAX_ENTRY_INDENT {
            if let Some(value) = text.strip_prefix("- ") {
                items.push(format!("{entry} {}", value.split(':').next().unwrap()));
            }
        } else if heading.to_lowercase().ends_with("commands:") || text.starts_with(['-', '<']) {
            // For example `-o, --output <OUTPUT>  Output format`.
            for spelling in text.split("  ").next().unwrap().split(", ") {
                entry = spelling.split([' ', '[', '=', '.', '<']).next().unwrap();
                items.push(entry.to_owned());
            }
        }
        if let Some((_, rest)) = text.split_once("[possible values: ") {
            let values = rest.split(']').next().unwrap().split(", ");
            items.extend(values.map(|value| format!("{entry} {value}")));
        }
    }
    // The names of positional arguments are empty here: users never type them.
    items.retain(|item| !item.is_empty());
    items
        .iter()
        .map(|item| format!("convoy{command} {item}"))
        .collect()
}

#[test]
fn released_commands_and_flags_are_in_the_help() {
    let release = *RELEASES.last().unwrap();
    let (mut released, mut current) = (BTreeSet::new(), BTreeSet::new());
    for section in release.text("help.txt").split("### convoy").skip(1) {
        let (command, page) = section.split_once('\n').unwrap();
        let current_page = stdout(
            harness::convoy()
                .args(command.split_whitespace())
                .arg("--help"),
        );
        released.extend(help_items(command, page));
        current.extend(help_items(command, &current_page));
    }
    release.assert_subset(&released, &current);
}

#[test]
fn flag_that_is_only_mentioned_in_a_description_does_not_count() {
    let page = "Options:\n  -o, --output <F>  See --old [possible values: json]\n          --gone";
    assert_eq!(
        Vec::from_iter(help_items(" ps", page)),
        [
            "convoy ps --output",
            "convoy ps --output json",
            "convoy ps -o"
        ]
    );
}
