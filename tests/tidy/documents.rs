//! Checks that the paths mentioned in Markdown files exist. Except in links, paths are relative to
//! the repository root.

use std::path::Path;

use crate::tree::{File, Finding};

/// Created by setup, builds and runs, so absent from a fresh clone.
const GENERATED_FOLDERS: [&str; 5] = [".convoy", ".data", ".libtorch", ".tools", "target"];

/// Finds nonexistent paths in a document. Checks code spans that are a single path, command
/// arguments that start with a top-level folder, and relative links.
pub(crate) fn missing_paths(file: &File, root: &Path) -> Vec<Finding> {
    if !file.path.ends_with(".md") {
        return Vec::new();
    }
    let folder = file.path.rsplit_once('/').map_or("", |(folder, _)| folder);
    let mut findings = Vec::new();
    let mut in_block = false;
    for (index, line) in file.text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            in_block = !in_block;
            continue;
        }
        let mut paths: Vec<&str> = Vec::new();
        if in_block {
            paths.extend(
                line.split_whitespace()
                    .filter(|word| starts_with_root_folder(word, root)),
            );
        } else {
            paths.extend(code_spans(line).flat_map(|span| paths_in_span(span, root)));
        }
        let document_folder = root.join(folder);
        let is_missing = |path: &&str| !root.join(trim_path(path)).exists();
        let is_broken_link = |path: &&str| !document_folder.join(trim_path(path)).exists();
        let missing = paths
            .into_iter()
            .filter(is_missing)
            .chain(links(line).filter(is_broken_link));
        findings.extend(missing.map(|path| {
            Finding::new(
                &file.path,
                index + 1,
                format!("{path} does not exist (paths are written from the root)"),
            )
        }));
    }
    findings
}

fn code_spans(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

fn paths_in_span<'a>(span: &'a str, root: &Path) -> Vec<&'a str> {
    let words: Vec<&str> = span.split_whitespace().collect();
    match words.as_slice() {
        [word] => {
            if is_path(word) {
                vec![*word]
            } else {
                Vec::new()
            }
        }
        _ => words
            .into_iter()
            .filter(|word| starts_with_root_folder(word, root))
            .collect(),
    }
}

/// Whether `word` is unambiguously a path in the repository.
fn is_path(word: &str) -> bool {
    let has_path_chars = word
        .chars()
        .all(|ch| ch.is_ascii_alphanumeric() || "_-./".contains(ch));
    let is_path_like = word.contains('/') || word.ends_with(".md");
    let is_external = word.starts_with(['/', '-']) || word.starts_with("..") || is_generated(word);
    has_path_chars && is_path_like && !is_external
}

fn starts_with_root_folder(word: &str, root: &Path) -> bool {
    let Some((first, _)) = word.split_once('/') else {
        return false;
    };
    is_path(word) && !first.is_empty() && root.join(first).is_dir()
}

fn is_generated(word: &str) -> bool {
    let first = word.split('/').next().unwrap_or(word);
    GENERATED_FOLDERS.contains(&first)
}

fn links(line: &str) -> impl Iterator<Item = &str> {
    line.split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next())
        .filter(|link| {
            !link.contains("://") && !link.starts_with(['#', '/']) && !link.starts_with("mailto:")
        })
}

fn trim_path(path: &str) -> &str {
    let path = path.split('#').next().unwrap_or(path);
    path.trim_end_matches(['/', '.', ','])
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The missing paths in `text`, given a tree with only `common/src/lib.rs` and `README.md`.
    fn missing(text: &str) -> Vec<String> {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("common/src")).unwrap();
        fs::write(root.path().join("common/src/lib.rs"), "").unwrap();
        fs::write(root.path().join("README.md"), "").unwrap();
        let found = missing_paths(&File::new("README.md", text), root.path());
        found
            .iter()
            .map(|finding| finding.message.split(' ').next().unwrap().to_owned())
            .collect()
    }

    #[test]
    fn path_that_exists_is_fine_and_one_that_does_not_is_found() {
        assert_eq!(
            missing("`common/src/lib.rs`, `common/`, [it](common/src) and `README.md`"),
            [""; 0]
        );
        assert_eq!(
            missing("see `comon/src/lib.rs`, `src/lib.rs`"),
            ["comon/src/lib.rs", "src/lib.rs"]
        );
        assert_eq!(
            missing("`GONE.md` and [it](docs/gone.md#part)"),
            ["GONE.md", "docs/gone.md#part"]
        );
    }

    #[test]
    fn command_arguments_are_checked_if_they_start_with_a_top_level_folder() {
        assert_eq!(
            missing("`convoy run common/gone.toml --workers 2/2`"),
            ["common/gone.toml"]
        );
        assert_eq!(
            missing("```\nconvoy run common/gone.toml\nother/gone\n```"),
            ["common/gone.toml"]
        );
    }

    #[test]
    fn generated_paths_and_non_paths_are_ignored() {
        assert_eq!(
            missing("`target/release/convoy`, `.libtorch/torch`, `/healthz`, `a/{b}`, `f(x) / 2`"),
            [""; 0]
        );
        assert_eq!(
            missing("[web](https://docs.rs/x), [part](#part), common/gone"),
            [""; 0]
        );
    }
}
