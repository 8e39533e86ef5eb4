//! Checks that sibling modules of the crates under `cli/` don't import each other, directly or
//! through others.
//!
//! A module counts together with its descendants, and may use the items that its ancestors define.
//! An item that an ancestor only imports counts for the module that it comes from.
//! Tests are exempt.

use std::collections::{BTreeMap, BTreeSet};

use crate::rust_source::{code_only, is_word_char};
use crate::tree::{File, Finding};

/// The crate's source folder, followed by the names of modules and possibly of an item.
type ItemPath<'a> = Vec<&'a str>;

/// For each module, the siblings that it uses, each with a file in which it does so.
type Graph<'a> = BTreeMap<ItemPath<'a>, BTreeMap<ItemPath<'a>, &'a str>>;

struct Module<'a> {
    file: &'a str,
    /// The absolute paths into its own crate that the module's code has.
    paths: Vec<ItemPath<'a>>,
    /// What its `use` declarations import from its own crate, by the name that they give it.
    imports: BTreeMap<&'a str, ItemPath<'a>>,
}

pub(crate) fn findings(files: &[File]) -> Vec<Finding> {
    let source = |file| Some((module_path(file)?, (file, code_without_tests(file))));
    let sources = BTreeMap::from_iter(files.iter().filter_map(source));
    let is_module = |path: &ItemPath<'_>| sources.keys().any(|module| module == path);
    let modules = sources.iter().map(|(path, (file, code))| {
        let module = Module::parse(path, &file.path, code, is_module);
        (path.clone(), module)
    });
    let graph = sibling_graph(&modules.collect());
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

/// `None` for a file that is not a module of a crate under `cli/`, or has only tests.
fn module_path(file: &File) -> Option<ItemPath<'_>> {
    let (folder, name) = file.path.strip_suffix(".rs")?.split_once("/src/")?;
    let mut path = vec![folder];
    if !matches!(name, "lib" | "main") {
        path.extend(name.split('/').filter(|part| *part != "mod"));
    }
    (file.path.starts_with("cli/") && !path.contains(&"tests")).then_some(path)
}

fn code_without_tests(file: &File) -> String {
    let mut code = code_only(&file.text);
    code.truncate(code.find("#[cfg(test)]\nmod tests {").unwrap_or(code.len()));
    code
}

impl<'a> Module<'a> {
    fn parse(
        module: &ItemPath<'a>,
        file: &'a str,
        code: &'a str,
        is_module: impl Fn(&ItemPath<'a>) -> bool,
    ) -> Self {
        let (mut paths, mut imports) = (Vec::new(), BTreeMap::new());
        let tokens = tokenize(code);
        let mut rest = &tokens[..];
        while let Some(first) = rest.first() {
            let is_import = *first == "use";
            rest = &rest[usize::from(is_import)..];
            for (name, path) in take_paths(&mut rest, Vec::new()) {
                let Some(path) = absolute(module, &path, &is_module) else {
                    continue;
                };
                imports.extend(is_import.then(|| (name, path.clone())));
                paths.push(path);
            }
        }
        Self {
            file,
            paths,
            imports,
        }
    }
}

/// Splits code into words, `::` and single characters.
fn tokenize(code: &str) -> Vec<&str> {
    let (mut tokens, mut rest) = (Vec::new(), code.trim_start());
    while let Some(first) = rest.chars().next() {
        let length = match rest.find(|character| !is_word_char(character)) {
            Some(0) if rest.starts_with("::") => 2,
            Some(0) => first.len_utf8(),
            end => end.unwrap_or(rest.len()),
        };
        tokens.push(&rest[..length]);
        rest = rest[length..].trim_start();
    }
    tokens
}

/// Consumes one token, or the whole path that it begins, such as `a::{b, c::d as e}`. Returns each
/// path with its last name or alias.
fn take_paths<'a>(tokens: &mut &[&'a str], mut path: ItemPath<'a>) -> Vec<(&'a str, ItemPath<'a>)> {
    let Some(&first) = tokens.split_off_first() else {
        return Vec::new();
    };
    if first == "{" && !path.is_empty() {
        let mut paths = Vec::new();
        while tokens.first().is_some_and(|token| *token != "}") {
            paths.extend(take_paths(tokens, path.clone()));
            *tokens = tokens.strip_prefix(&[","]).unwrap_or(tokens);
        }
        tokens.split_off_first();
        return paths;
    }
    if first != "self" || path.is_empty() {
        path.push(first);
    }
    match **tokens {
        ["::", ..] => {
            *tokens = &tokens[1..];
            take_paths(tokens, path)
        }
        ["as", alias, ..] => {
            *tokens = &tokens[2..];
            vec![(alias, path)]
        }
        _ => vec![(path[path.len() - 1], path)],
    }
}

/// Resolves a path that stands in `module`. `None` if it does not lead into the same crate.
fn absolute<'a>(
    module: &ItemPath<'a>,
    path: &[&'a str],
    is_module: impl Fn(&ItemPath<'a>) -> bool,
) -> Option<ItemPath<'a>> {
    let levels = path.iter().take_while(|name| **name == "super").count();
    let (base, rest) = match path {
        [] | [_] => return None,
        ["crate", rest @ ..] => (&module[..1], rest),
        ["self", rest @ ..] => (&module[..], rest),
        ["super", ..] => (
            &module[..module.len().checked_sub(levels)?],
            &path[levels..],
        ),
        [child, ..] if is_module(&[&module[..], &[*child]].concat()) => (&module[..], path),
        _ => return None,
    };
    Some([base, rest].concat())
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
