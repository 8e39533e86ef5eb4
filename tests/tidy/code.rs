//! Checks on Rust source files: use of `unsafe`, file length, comment width, names of ignored
//! tests, prefixes of messages, and sleeps in tests.

use crate::rust_source::{code_only, has_word};
use crate::tree::{File, Finding};

/// The only crates that use FFI.
const UNSAFE_CRATES: [&str; 6] = [
    "worker/collective/",
    "worker/jpeg/",
    "worker/kernels/",
    "worker/python/",
    "worker/torch/",
    "tests/gpu-stand-in/",
];

/// Line limit per file, excluding inline tests. A longer file covers more than one topic.
const MAX_LINES: usize = 400;
/// Line limit for test files, whose scenarios need more space.
const MAX_TEST_LINES: usize = 650;
/// Files that predate the limit, with their allowed lengths. Entries may only shrink or be removed.
const LENGTH_EXCEPTIONS: [(&str, usize); 0] = [];
/// The width of rustfmt, which does not wrap comments itself.
const MAX_COMMENT_COLUMNS: usize = 100;

/// Where a string may begin like a rendered diagnostic.
const PREFIX_EXCEPTIONS: [&str; 6] = [
    // The renderer itself.
    "common/src/diagnostic/text.rs",
    // It prints a job's hints alone, below a table.
    "cli/src/commands/describe/reason.rs",
    // It reads the output of uv.
    "common/packages/src/resolution.rs",
    // It joins warnings into the one line of a table's cell.
    "common/status/src/",
    // These two don't depend on `convoy-common`.
    "deploy/xtask/",
    "worker/sandbox/",
];

/// Finds `unsafe` or `unsafe_code` outside [`UNSAFE_CRATES`].
pub(crate) fn misplaced_unsafe(file: &File) -> Vec<Finding> {
    let allowed = UNSAFE_CRATES
        .iter()
        .any(|folder| file.path.starts_with(folder));
    if !file.is_rust() || allowed {
        return Vec::new();
    }
    code_only(&file.text)
        .lines()
        .enumerate()
        .filter(|(_, line)| has_word(line, "unsafe") || has_word(line, "unsafe_code"))
        .map(|(index, _)| {
            let message = format!("unsafe belongs to {} only", UNSAFE_CRATES.join(" and "));
            Finding::new(&file.path, index + 1, message)
        })
        .collect()
}

/// Finds files over the limit, and exceptions that are no longer needed.
pub(crate) fn too_long(file: &File) -> Vec<Finding> {
    too_long_with(file, &LENGTH_EXCEPTIONS)
}

fn too_long_with(file: &File, exceptions: &[(&str, usize)]) -> Vec<Finding> {
    if !file.is_rust() && !file.path.ends_with(".py") {
        return Vec::new();
    }
    let default_limit = if is_test_file(file) {
        MAX_TEST_LINES
    } else {
        MAX_LINES
    };
    let exception = exceptions
        .iter()
        .find(|(path, _)| *path == file.path)
        .map(|(_, lines)| *lines);
    let lines = first_test_line(file).unwrap_or_else(|| file.text.lines().count());
    let limit = exception.unwrap_or(default_limit);
    let message = if lines > limit {
        format!("{lines} lines, {limit} are allowed: split it by meaning")
    } else if exception.is_some() && lines <= default_limit {
        format!("{lines} lines: no longer an exception, take it off the list in tests/tidy/code.rs")
    } else {
        return Vec::new();
    };
    vec![Finding::new(&file.path, 0, message)]
}

/// Finds comment lines that are too wide, except in tables and code blocks, which can't be wrapped.
pub(crate) fn wide_comments(file: &File) -> Vec<Finding> {
    if !file.is_rust() {
        return Vec::new();
    }
    let mut findings = Vec::new();
    let mut in_code_block = false;
    for (index, line) in file.text.lines().enumerate() {
        let Some(comment) = line.trim_start().strip_prefix("//") else {
            in_code_block = false;
            continue;
        };
        let text = comment.trim_start_matches(['/', '!', ' ']);
        in_code_block ^= text.starts_with("```");
        let columns = line.chars().count();
        if columns > MAX_COMMENT_COLUMNS && !in_code_block && !text.starts_with('|') {
            let message = format!("a comment of {columns} columns: wrap at {MAX_COMMENT_COLUMNS}");
            findings.push(Finding::new(&file.path, index + 1, message));
        }
    }
    findings
}

/// Finds ignored tests not named `long_...`, which `cargo xtask test --long` would never run.
pub(crate) fn misnamed_ignored_tests(file: &File) -> Vec<Finding> {
    if !file.is_rust() {
        return Vec::new();
    }
    let mut findings = Vec::new();
    let mut is_ignored = false;
    for (index, line) in code_only(&file.text).lines().enumerate() {
        is_ignored |= line.contains("#[ignore");
        let Some(name) = function_name(line) else {
            continue;
        };
        if is_ignored && !name.starts_with("long_") {
            let message = format!("{name} is ignored, so nothing runs it: name it long_{name}");
            findings.push(Finding::new(&file.path, index + 1, message));
        }
        is_ignored = false;
    }
    findings
}

/// Finds text that imitates a rendered `Diagnostic`, and so would have no code.
pub(crate) fn hand_written_prefixes(file: &File) -> Vec<Finding> {
    const PREFIXES: [&str; 4] = ["\"error: ", "\"warning: ", "\"note: ", "\"hint: "];
    let is_test = is_test_file(file) || file.path.ends_with("_tests.rs");
    let is_exempt = PREFIX_EXCEPTIONS
        .iter()
        .any(|path| file.path.starts_with(path));
    if !file.is_rust() || is_test || is_exempt {
        return Vec::new();
    }
    let source_lines = first_test_line(file).unwrap_or(usize::MAX);
    let lines = file.text.lines().take(source_lines).enumerate();
    lines
        .filter(|(_, line)| PREFIXES.iter().any(|prefix| line.contains(prefix)))
        .map(|(index, _)| Finding::new(&file.path, index + 1, "render a Diagnostic instead"))
        .collect()
}

/// Finds sleeps in tests, which make them slow or flaky. Conditions that can't be awaited must be
/// polled in the harness or in a function named `eventually`. A mock that must outlast a real
/// timeout sleeps in a function named `simulate_latency`.
pub(crate) fn sleeps_in_tests(file: &File) -> Vec<Finding> {
    if !file.is_rust() || file.path.starts_with("tests/harness/") {
        return Vec::new();
    }
    let tests_begin = if is_test_file(file) {
        Some(0)
    } else {
        first_test_line(file)
    };
    let code = code_only(&file.text);
    let mut function = "";
    let mut findings = Vec::new();
    for (index, line) in code.lines().enumerate() {
        function = function_name(line).unwrap_or(function);
        let is_test = tests_begin.is_some_and(|begin| index >= begin);
        let may_sleep = matches!(function, "eventually" | "simulate_latency");
        if is_test && !may_sleep && has_word(line, "sleep") && line.contains("sleep(") {
            let message = "a test waits for an event, or polls in a function named eventually";
            findings.push(Finding::new(&file.path, index + 1, message));
        }
    }
    findings
}

pub(crate) fn is_test_file(file: &File) -> bool {
    let in_folder = file.path.starts_with("tests/") || file.path.contains("/tests/");
    in_folder || file.path.ends_with("/tests.rs")
}

/// The number of lines before the inline test module, if there is one.
pub(crate) fn first_test_line(file: &File) -> Option<usize> {
    let lines: Vec<&str> = file.text.lines().collect();
    lines.windows(2).position(|pair| {
        pair[0].trim() == "#[cfg(test)]" && pair[1].contains("mod ") && pair[1].ends_with('{')
    })
}

fn function_name(line: &str) -> Option<&str> {
    let rest = line.trim_start().split_once("fn ")?;
    // In a function item, only qualifiers precede `fn`.
    let is_item = rest
        .0
        .split_whitespace()
        .all(|word| word.starts_with("pub") || word == "async");
    let name = rest.1.split(['(', '<']).next()?.trim();
    (is_item && !name.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(findings: &[Finding]) -> Vec<usize> {
        findings.iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn misplaced_unsafe_is_found_except_in_comments_and_strings() {
        let source = "// unsafe\nlet text = \"unsafe\";\nunsafe { f() }\n#![allow(unsafe_code)]\n";
        let found = misplaced_unsafe(&File::new("cli/src/main.rs", source));
        assert_eq!(lines(&found), [3, 4]);
        assert!(misplaced_unsafe(&File::new("worker/torch/src/lib.rs", source)).is_empty());
        assert!(misplaced_unsafe(&File::new("README.md", source)).is_empty());
    }

    #[test]
    fn hand_written_prefix_is_found_except_in_tests() {
        let source =
            "f(\"an error: x\");\nf(\"warning: x\");\n#[cfg(test)]\nmod tests {\n\"note: \"";
        let found = hand_written_prefixes(&File::new("cli/src/a.rs", source));
        assert_eq!(lines(&found), [2]);
        assert!(hand_written_prefixes(&File::new("cli/tests/a.rs", source)).is_empty());
    }

    #[test]
    fn long_file_is_found_but_its_inline_tests_do_not_count() {
        let long = "fn f() {}\n".repeat(MAX_LINES + 1);
        assert_eq!(too_long(&File::new("cli/src/a.rs", &long)).len(), 1);
        assert_eq!(too_long(&File::new("worker/a.py", &long)).len(), 1);
        assert!(too_long(&File::new("cli/src/a/tests.rs", &long)).is_empty());
        let tested = format!("fn f() {{}}\n#[cfg(test)]\nmod tests {{\n{long}}}\n");
        assert!(too_long(&File::new("cli/src/a.rs", &tested)).is_empty());
    }

    #[test]
    fn exempt_file_may_not_grow_and_obsolete_exception_is_found() {
        let allowed = [("cli/src/a.rs", MAX_LINES + 10)];
        let file_with_lines = |lines: usize| File::new("cli/src/a.rs", &"x\n".repeat(lines));
        assert!(too_long_with(&file_with_lines(MAX_LINES + 10), &allowed).is_empty());
        assert!(
            too_long_with(&file_with_lines(MAX_LINES + 11), &allowed)[0]
                .message
                .contains("split it")
        );
        assert!(
            too_long_with(&file_with_lines(MAX_LINES), &allowed)[0]
                .message
                .contains("take it off")
        );
    }

    #[test]
    fn wide_comment_is_found_except_in_tables_and_code_blocks() {
        let text = "x".repeat(MAX_COMMENT_COLUMNS - 3);
        let source = format!(
            "// {text}\n/// {text}\n//! | {text}\n/// ```\n/// {text}\n/// ```\n  // {text}"
        );
        let found = wide_comments(&File::new("cli/src/a.rs", &source));
        assert_eq!(lines(&found), [2, 7]);
    }

    #[test]
    fn ignored_test_without_the_long_prefix_is_found() {
        let source = "#[test]\n#[ignore = \"slow\"]\nfn accuracy() {}\n\n#[test]\nfn short() {}\n\n\
                      #[test]\n#[ignore]\nasync fn long_chaos() {}\n";
        let found = misnamed_ignored_tests(&File::new("cli/src/a.rs", source));
        assert_eq!(lines(&found), [3]);
        assert!(found[0].message.contains("long_accuracy"), "{}", found[0]);
    }

    #[test]
    fn sleep_in_a_test_is_found_and_one_in_the_product_is_not() {
        let source = "fn f() { thread::sleep(d); }\n#[cfg(test)]\nmod tests {\n    fn t() { tokio::time::sleep(d); }\n}\n";
        assert_eq!(
            lines(&sleeps_in_tests(&File::new("cli/src/a.rs", source))),
            [4]
        );
        assert_eq!(
            lines(&sleeps_in_tests(&File::new("cli/src/a/tests.rs", source))),
            [1, 4]
        );
        assert!(sleeps_in_tests(&File::new("tests/harness/wait.rs", source)).is_empty());
        let polling = source.replace("fn t()", "fn eventually()");
        assert!(sleeps_in_tests(&File::new("cli/src/a.rs", &polling)).is_empty());
    }
}
