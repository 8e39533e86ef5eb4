//! Checks that sibling modules of the crates under `cli/` don't import each other, directly or
//! through others.
//!
//! A module counts together with its descendants, and may use the items that its ancestors define.
//! An item that an ancestor only imports counts for the module that it comes from.
//! Tests are exempt.

use std::collections::{BTreeMap, BTreeSet};

use crate::module_paths::{ItemPath, Module, Sources};
use crate::tree::{File, Finding};

/// For each module, the siblings that it uses, each with a file in which it does so.
type Graph<'a> = BTreeMap<ItemPath<'a>, BTreeMap<ItemPath<'a>, &'a str>>;

pub(crate) fn findings(files: &[File]) -> Vec<Finding> {
    let sources = Sources::new(files, "cli/");
    let graph = sibling_graph(&sources.modules());
    let mut findings = Vec::new();
    for (module, used) in &graph {
        for (sibling, file) in used {
            if reaches(&graph, sibling, module) {
                let [module, sibling] = [module, sibling].map(|path| path[1..].join("::"));
                let message = format!(
                    "`{module}` uses `{sibling}`, which depends on it: move what both need to a module of its own"
                );
                findings.push(Finding::new(file, 0, message));
            }
        }
    }
    findings
}

fn sibling_graph<'a>(modules: &BTreeMap<ItemPath<'a>, Module<'a>>) -> Graph<'a> {
    let mut graph = Graph::new();
    for (user, module) in modules {
        for used in module
            .paths
            .iter()
            .flat_map(|path| providers(modules, path))
        {
            let shared = user.iter().zip(&used).take_while(|(a, b)| a == b).count();
            if let (Some(from), Some(to)) = (user.get(..=shared), used.get(..=shared)) {
                let siblings = graph.entry(from.to_vec()).or_default();
                siblings.entry(to.to_vec()).or_insert(module.file);
            }
        }
    }
    graph
}

/// The module that has the item at `path`, and those from which it imports that item in turn.
fn providers<'a>(
    modules: &BTreeMap<ItemPath<'a>, Module<'a>>,
    path: &ItemPath<'a>,
) -> BTreeSet<ItemPath<'a>> {
    let (mut providers, mut next) = (BTreeSet::new(), Some(path));
    while let Some(path) = next.take() {
        let mut prefixes = (1..=path.len()).rev().map(|length| &path[..length]);
        if let Some((name, module)) = prefixes.find_map(|prefix| modules.get_key_value(prefix))
            && providers.insert(name.clone())
        {
            next = path
                .get(name.len())
                .and_then(|item| module.imports.get(item));
        }
    }
    providers
}

fn reaches<'a>(graph: &Graph<'a>, start: &ItemPath<'a>, goal: &ItemPath<'a>) -> bool {
    let (mut seen, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(module) = pending.pop() {
        if seen.insert(module) {
            pending.extend(graph.get(module).into_iter().flat_map(BTreeMap::keys));
        }
    }
    seen.contains(goal)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The files in which cycles are found, of a crate in `folder`.
    fn check(folder: &str, files: &[(&str, &str)]) -> Vec<String> {
        let prefix = format!("{folder}/src/");
        let file = |(name, text): &(&str, &str)| File::new(&format!("{prefix}{name}"), text);
        let found = findings(&Vec::from_iter(files.iter().map(file)));
        Vec::from_iter(
            found
                .iter()
                .map(|found| found.location.replace(&prefix, "")),
        )
    }

    #[test]
    fn cycle_through_three_modules_and_a_child_is_found_only_under_cli() {
        let files = [
            ("a.rs", "use crate::{b::{self, B}, d::D};"),
            ("b.rs", "mod inner;"),
            ("b/inner.rs", "fn f() { super::super::c::g() }"),
            ("c.rs", "use crate::a::A as Other;"),
            ("d.rs", ""),
        ];
        assert_eq!(check("cli/tool", &files), ["a.rs", "b/inner.rs", "c.rs"]);
        assert!(check("worker", &files).is_empty());
    }

    #[test]
    fn cycle_through_an_import_of_the_parent_is_found() {
        let files = [
            ("a.rs", "pub use one::{One as First};"),
            ("a/one.rs", "use super::two::Two;"),
            ("a/two.rs", "use super::First;"),
        ];
        assert_eq!(check("cli", &files), ["a/one.rs", "a/two.rs"]);
    }

    #[test]
    fn items_of_the_parent_comments_and_tests_make_no_cycle() {
        let files = [
            ("a.rs", "use self::one::One; struct Shared;"),
            ("a/one.rs", "use super::{Shared, two::Two};"),
            (
                "a/two.rs",
                "/// [`super::one`]\nuse super::Shared;\n#[cfg(test)]\nmod tests { use crate::a::one; }",
            ),
            ("a/two/tests.rs", "use crate::a::one::One;"),
        ];
        assert!(check("cli", &files).is_empty());
    }
}
