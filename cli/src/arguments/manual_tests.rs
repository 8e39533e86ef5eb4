//! Parses every `convoy` command in the README and the manual.

use std::fs;
use std::path::{Path, PathBuf};

use clap::CommandFactory;
use clap::error::{ContextKind, ErrorKind};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::Arguments;

/// It is generated from the parser.
const GENERATED_PAGE: &str = "commands.md";

/// What a placeholder such as `N` or `JOB` may stand for.
const EXAMPLE_VALUES: [&str; 6] = [
    "1",
    "job-1",
    "1h",
    "key=1",
    "127.0.0.1:7000",
    "s3://bucket/path",
];

/// Shell words after which a command begins.
const SEPARATORS: [&str; 4] = ["$", "|", "&&", "--"];

/// Programs that run the command in their arguments.
const LAUNCHERS: [&str; 3] = ["sudo", "srun", "exec"];

#[derive(Clone, Copy, PartialEq)]
enum Context {
    CodeBlock,
    /// A sentence may name a command or a flag without its arguments.
    Sentence,
}

#[test]
fn every_command_in_the_manual_parses() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut pages = pages_below(&root.join("docs"));
    pages.push(root.join("README.md"));
    let mut count = 0;
    let mut errors = Vec::new();
    for page in pages.iter().filter(|page| !page.ends_with(GENERATED_PAGE)) {
        for result in check_page(&fs::read_to_string(page).unwrap()) {
            count += 1;
            errors.extend(
                result
                    .err()
                    .map(|error| format!("{}: {error}", page.display())),
            );
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(count > 300, "only {count} commands were found");
}

#[test]
fn wrong_commands_in_a_page_are_found() {
    for page in [
        "Use `convoy\nteleport`.",
        "Use `convoy run job.toml`.",
        "    convoy describe # needs a job",
        "    srun -N3 convoy run job.toml --wrong",
        "```\n$ A=1 convoy run job.toml --workers N \\\n --wrong > log\n```",
    ] {
        assert!(matches!(check_page(page)[..], [Err(_)]), "{page}");
    }
}

fn pages_below(path: &Path) -> Vec<PathBuf> {
    if path.extension().is_some_and(|extension| extension == "md") {
        return vec![path.to_owned()];
    }
    let entries = fs::read_dir(path).into_iter().flatten();
    entries
        .flat_map(|entry| pages_below(&entry.unwrap().path()))
        .collect()
}

/// Returns one result per command.
fn check_page(markdown: &str) -> Vec<Result<(), String>> {
    let mut parser = Arguments::command();
    let mut results = Vec::new();
    for (line, context) in code_lines(markdown) {
        for words in commands(&line) {
            let result = if lacks_workers(&line, &words) {
                Err("it needs --workers".to_owned())
            } else {
                parse(&mut parser, &words, context).map_err(|error| error.to_string())
            };
            results.push(result.map_err(|error| format!("`{line}`: {error}")));
        }
    }
    results
}

fn code_lines(markdown: &str) -> Vec<(String, Context)> {
    let mut lines = Vec::new();
    let mut block = String::new();
    for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
        if let Event::Code(code) = event {
            lines.push((code.into_string(), Context::Sentence));
        } else if let Event::Start(Tag::CodeBlock(_)) = event {
            block.clear();
        } else if let Event::Text(text) = event {
            block += &text;
        } else if event == Event::End(TagEnd::CodeBlock) {
            let joined = block.replace("\\\n", " ");
            lines.extend(
                joined
                    .lines()
                    .map(|line| (line.to_owned(), Context::CodeBlock)),
            );
        }
    }
    lines
}

/// The words of each `convoy` command in a shell line, including command substitutions.
fn commands(line: &str) -> Vec<Vec<String>> {
    if let Some((before, rest)) = line.split_once("$(")
        && let Some((inner, after)) = rest.split_once(')')
    {
        return [commands(inner), commands(&format!("{before}VALUE{after}"))].concat();
    }
    let words = Vec::from_iter(shlex::Shlex::new(line));
    let starts_command = |index: &usize| {
        let prefix = words[..*index]
            .iter()
            .rev()
            .take_while(|word| !SEPARATORS.contains(&word.as_str()))
            .filter(|word| !word.contains('='));
        let is_run = prefix
            .last()
            .is_none_or(|program| LAUNCHERS.contains(&program.as_str()));
        // The first `convoy` in `sudo -u convoy convoy ...` is a user.
        let is_user = words[..*index].last().is_some_and(|word| word == "-u");
        words[*index] == "convoy" && is_run && !is_user
    };
    let is_argument = |word: &&String| {
        !word.starts_with(['|', '&', '>', '<']) && !word.starts_with("2>") && *word != "..."
    };
    (0..words.len())
        .filter(starts_command)
        .map(|start| {
            words[start..]
                .iter()
                .take_while(is_argument)
                .cloned()
                .collect()
        })
        .collect()
}

/// The parser can't require the flag, because an allocation makes it optional.
fn lacks_workers(line: &str, words: &[String]) -> bool {
    let runs_spec =
        matches!(words, [_, command, spec, ..] if command == "run" && !spec.starts_with('-'));
    runs_spec
        && !["--workers", "--nnodes", "srun"]
            .iter()
            .any(|word| line.contains(word))
}

fn parse(
    parser: &mut clap::Command,
    words: &[String],
    context: Context,
) -> Result<(), clap::Error> {
    let Err(error) = parser.try_get_matches_from_mut(words) else {
        return Ok(());
    };
    let value = error
        .get(ContextKind::InvalidValue)
        .map(ToString::to_string);
    let is_incomplete = value.as_deref() == Some("")
        || matches!(
            error.kind(),
            ErrorKind::MissingRequiredArgument
                | ErrorKind::MissingSubcommand
                | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        );
    if error.exit_code() == 0 || (is_incomplete && context == Context::Sentence) {
        return Ok(());
    }
    if let Some(placeholder) = value.filter(|value| value.contains(char::is_uppercase)) {
        for example in EXAMPLE_VALUES {
            let filled =
                Vec::from_iter(words.iter().map(|word| word.replace(&placeholder, example)));
            if filled != words && parse(parser, &filled, context).is_ok() {
                return Ok(());
            }
        }
    }
    Err(error)
}
