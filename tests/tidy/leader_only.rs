//! Checks that the replicated modules of the state machine don't use its folder `leader_only`, so
//! that no edit in that folder changes the replay of old journals. Tests are exempt.
//!
//! Methods that the folder adds to replicated types need no import, so they are found by name.

use std::collections::BTreeSet;

use crate::module_paths::{Module, Sources, tokenize};
use crate::tree::{File, Finding};

const SOURCE_FOLDER: &str = "coordinator/state-machine/src/";
const LEADER_ONLY: &str = "leader_only";
const CURE: &str = "move what `apply` needs out of `leader_only`, or its user into it";

pub(crate) fn findings(files: &[File]) -> Vec<Finding> {
    let sources = Sources::new(files, SOURCE_FOLDER);
    let mut root_names = BTreeSet::from([LEADER_ONLY]);
    let mut replicated = Vec::new();
    let mut leader_only = Vec::new();
    for (path, module) in sources.modules() {
        match path.get(1) {
            None => root_names.extend(reexports(&module)),
            Some(&LEADER_ONLY) => leader_only.push(module),
            Some(_) => replicated.push(module),
        }
    }
    let mut findings = Vec::new();
    if leader_only.is_empty() || root_names.contains("*") {
        let message = "`leader_only` must exist, and its re-exports must be listed by name";
        findings.push(Finding::new(SOURCE_FOLDER, 0, message));
    }
    let replicated_types = BTreeSet::from_iter(replicated.iter().flat_map(declared_types));
    let mut methods = BTreeSet::new();
    for module in &leader_only {
        let mut blocks = impl_blocks(module.code);
        blocks.retain(|block| replicated_types.contains(block.type_name));
        for block in blocks {
            if block.is_trait {
                let message = format!(
                    "replicated modules could use this trait of `{}` unnoticed: implement it beside the type",
                    block.type_name
                );
                findings.push(Finding::new(module.file, block.line, message));
            }
            methods.extend(block.public_names);
        }
    }
    for module in &replicated {
        findings.extend(path_uses(module, &root_names));
        findings.extend(method_uses(module, &methods));
    }
    findings
}

/// The names under which the crate root imports parts of the folder.
fn reexports<'a>(root: &Module<'a>) -> Vec<&'a str> {
    let imports = root.imports.iter();
    let from_folder = imports.filter(|(_, path)| path.get(1) == Some(&LEADER_ONLY));
    from_folder.map(|(name, _)| *name).collect()
}

fn declared_types<'a>(module: &Module<'a>) -> Vec<&'a str> {
    let tokens = tokenize(module.code);
    let pairs = tokens.windows(2);
    let declarations = pairs.filter(|pair| matches!(pair[0], "struct" | "enum"));
    declarations.map(|pair| pair[1]).collect()
}

/// Finds paths that begin with one of `root_names`, and imports of everything from the root.
fn path_uses(module: &Module<'_>, root_names: &BTreeSet<&str>) -> Vec<Finding> {
    let first_names = module.paths.iter().filter_map(|path| path.get(1));
    let used = first_names.filter(|name| **name == "*" || root_names.contains(**name));
    let finding = |name| {
        let message = format!("`crate::{name}` reaches leader-only code: {CURE}");
        Finding::new(module.file, 0, message)
    };
    BTreeSet::from_iter(used).into_iter().map(finding).collect()
}

fn method_uses(module: &Module<'_>, methods: &BTreeSet<&str>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (index, line) in module.code.lines().enumerate() {
        for pair in tokenize(line).windows(2) {
            if matches!(pair[0], "." | "::") && methods.contains(pair[1]) {
                let message = format!("`{}` is a leader-only method: {CURE}", pair[1]);
                findings.push(Finding::new(module.file, index + 1, message));
            }
        }
    }
    findings
}

struct ImplBlock<'a> {
    line: usize,
    type_name: &'a str,
    is_trait: bool,
    /// The methods and constants that other modules can use.
    public_names: Vec<&'a str>,
}

/// The top-level `impl` blocks of code that rustfmt has formatted.
fn impl_blocks(code: &str) -> Vec<ImplBlock<'_>> {
    let mut blocks = Vec::new();
    for (offset, _) in code.match_indices("\nimpl") {
        let rest = &code[offset..];
        let block = rest.split_once("\n}").map_or(rest, |(block, _)| block);
        let header = header_without_generics(block);
        blocks.push(ImplBlock {
            line: code[..offset].matches('\n').count() + 2,
            type_name: header.last().copied().unwrap_or_default(),
            is_trait: header.contains(&"for"),
            public_names: block.lines().filter_map(public_name).collect(),
        });
    }
    blocks
}

fn header_without_generics(block: &str) -> Vec<&str> {
    let mut header = Vec::new();
    let mut depth = 0;
    for token in tokenize(block) {
        match token {
            "{" | "where" => break,
            "<" => depth += 1,
            ">" => depth -= 1,
            _ if depth <= 0 => header.push(token),
            _ => {}
        }
    }
    header
}

fn public_name(line: &str) -> Option<&str> {
    let tokens = tokenize(line.strip_prefix("    pub")?);
    let mut pairs = tokens.windows(2);
    let declaration = pairs.find(|pair| matches!(pair[0], "fn" | "const") && pair[1] != "fn")?;
    Some(declaration[1])
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIEW: &str = "
pub struct View;
impl View {
    pub fn len(&self) {}
}
impl<'a> Job<'a> {
    pub(crate) const fn busy_nodes(&self) {}
    fn is_idle(&self) {}
}
";

    /// The locations of the findings in a small crate, in which `name` is added or replaced.
    fn check(name: &str, text: &str) -> Vec<String> {
        let files = [
            ("lib.rs", "pub use leader_only::{view, view::View as Page};"),
            ("job.rs", "pub struct Job<'a>(&'a str);"),
            ("leader_only.rs", "pub mod view;"),
            ("leader_only/view.rs", VIEW),
            (name, text),
        ];
        let files = files.map(|(name, text)| File::new(&format!("{SOURCE_FOLDER}{name}"), text));
        let location = |found: &Finding| {
            let name = found.location.replace(SOURCE_FOLDER, "");
            format!("{name}:{}", found.line)
        };
        findings(&files).iter().map(location).collect()
    }

    #[test]
    fn path_into_the_folder_is_found_also_through_the_crate_root() {
        for text in [
            "use crate::leader_only::view::View;",
            "use crate::{job::Job, view::View};",
            "fn f() -> crate::Page {}",
            "fn f() { super::super::view::show() }",
            "use crate::*;",
        ] {
            assert_eq!(check("job/a.rs", text), ["job/a.rs:0"], "{text}");
        }
    }

    #[test]
    fn method_that_the_folder_adds_to_a_replicated_type_is_found() {
        let text = "fn f() {\n    job.busy_nodes();\n    jobs.map(Job::busy_nodes);\n}";
        assert_eq!(check("a.rs", text), ["a.rs:2", "a.rs:3"]);
    }

    #[test]
    fn trait_that_the_folder_implements_for_a_replicated_type_is_found() {
        let text = "\nimpl From<Job> for View {\n}\nimpl fmt::Display for Job<'_> {\n}";
        assert_eq!(check("leader_only/a.rs", text), ["leader_only/a.rs:4"]);
    }

    #[test]
    fn reexport_of_the_whole_folder_is_found() {
        assert_eq!(check("lib.rs", "pub use leader_only::*;"), [":0"]);
    }

    #[test]
    fn tests_comments_namesakes_and_the_folder_itself_are_allowed() {
        for (name, text) in [
            ("tests/a.rs", "use crate::view::View;"),
            ("a.rs", "#[cfg(test)]\nmod tests { use crate::view; }"),
            ("a.rs", "/// [`crate::view`] calls `job.busy_nodes()`."),
            ("a.rs", "use crate::job::view; fn f() { x.len().is_idle() }"),
            ("leader_only/a.rs", "use crate::{job::Job, view::View};"),
        ] {
            assert!(check(name, text).is_empty(), "{text}");
        }
    }
}
