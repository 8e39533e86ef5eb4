//! Checks that each test exists which the compatibility page cites as evidence. In a table whose
//! last column is "test", each row must name one, or say "untested".

use std::collections::BTreeSet;

use crate::tree::{File, Finding};

const PAGE: &str = "docs/reference/compatibility.md";

/// Finds the rows of [`PAGE`] that cite no existing test.
pub(crate) fn findings(files: &[File]) -> Vec<Finding> {
    let page = files.iter().find(|file| file.path == PAGE);
    let cells = page.map(|page| test_cells(&page.text)).unwrap_or_default();
    if cells.is_empty() {
        let message = "no table with the last column \"test\" was found";
        return vec![Finding::new(PAGE, 0, message)];
    }
    let tests: BTreeSet<&str> = files.iter().flat_map(test_names).collect();
    let mut findings = Vec::new();
    for (line, cell) in cells {
        if cell != "untested" && !tests.contains(cell.trim_matches('`')) {
            let message = format!("{cell} is not a test; name one, or write \"untested\"");
            findings.push(Finding::new(PAGE, line, message));
        }
    }
    findings
}

/// The cells of all "test" columns, each with its line number.
fn test_cells(page: &str) -> Vec<(usize, &str)> {
    let mut cells = Vec::new();
    let mut has_test_column = false;
    for (index, line) in page.lines().enumerate() {
        if !line.starts_with('|') {
            has_test_column = false;
            continue;
        }
        let row = line.trim_end().trim_end_matches('|');
        let last_cell = row.rsplit('|').next().unwrap_or_default().trim();
        if last_cell == "test" {
            has_test_column = true;
        } else if has_test_column && last_cell != "---" {
            cells.push((index + 1, last_cell));
        }
    }
    cells
}

fn test_names(file: &File) -> Vec<&str> {
    if file.is_rust() {
        rust_test_names(&file.text)
    } else if file.path.ends_with(".py") {
        let lines = file.text.lines();
        let functions = lines.filter_map(|line| name_after("def ", line));
        functions.filter(|name| name.starts_with("test_")).collect()
    } else {
        Vec::new()
    }
}

fn rust_test_names(source: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut follows_attribute = false;
    for line in source.lines().map(str::trim_start) {
        if line.starts_with("#[test]") || line.starts_with("#[tokio::test") {
            follows_attribute = true;
        } else if let Some(name) = name_after("fn ", line.trim_start_matches("async ")) {
            if follows_attribute {
                names.push(name);
            }
            follows_attribute = false;
        }
    }
    names
}

/// The name of the function that `line` defines with this `keyword`.
fn name_after<'a>(keyword: &str, line: &'a str) -> Option<&'a str> {
    let (name, _) = line.strip_prefix(keyword)?.split_once('(')?;
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUST: &str = "#[test]\n#[ignore]\nfn long_trains() {}\nfn helper() {}\n";
    const PYTHON: &str = "def test_resumes(project):\n    pass\ndef script():\n    pass\n";
    const HEADER: &str = "| feature | test |\n|---|---|\n";

    /// The lines of `page` that have a finding.
    fn wrong_lines(page: &str) -> Vec<usize> {
        let files = [
            File::new(PAGE, page),
            File::new("tests/a.rs", RUST),
            File::new("tests/test_a.py", PYTHON),
        ];
        let found = findings(&files);
        found.iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn existing_tests_untested_rows_and_other_tables_are_accepted() {
        let rows = "| a | `long_trains` |\n| b | `test_resumes` |\n| c | untested |\n";
        let other_table = "| name | newest |\n|---|---|\n| torch | 2.16 |\n";
        assert!(wrong_lines(&format!("{HEADER}{rows}\n{other_table}")).is_empty());
    }

    #[test]
    fn missing_test_other_function_and_empty_cell_are_found() {
        let rows = "| a | `trains` |\n| b | `helper` |\n| c | `script` |\n| d | |\n";
        assert_eq!(wrong_lines(&format!("{HEADER}{rows}")), [3, 4, 5, 6]);
    }

    #[test]
    fn page_without_a_test_column_is_found() {
        assert_eq!(wrong_lines("| feature | proof |\n"), [0]);
    }
}
