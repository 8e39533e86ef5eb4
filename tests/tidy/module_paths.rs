//! Finds the paths by which the modules of a crate refer to each other. Tests are left out.

use std::collections::BTreeMap;

use crate::rust_source::{code_only, is_word_char};
use crate::tree::File;

/// The crate's source folder, followed by the names of modules and possibly of an item.
pub(crate) type ItemPath<'a> = Vec<&'a str>;

pub(crate) struct Module<'a> {
    pub(crate) file: &'a str,
    /// Without comments, literals and tests.
    pub(crate) code: &'a str,
    /// The absolute paths into its own crate that the module's code has.
    pub(crate) paths: Vec<ItemPath<'a>>,
    /// What its `use` declarations import from its own crate, by the name that they give it.
    pub(crate) imports: BTreeMap<&'a str, ItemPath<'a>>,
}

/// The file and the code of each module.
pub(crate) struct Sources<'a>(BTreeMap<ItemPath<'a>, (&'a File, String)>);

impl<'a> Sources<'a> {
    /// Takes the modules whose file paths begin with `prefix`.
    pub(crate) fn new(files: &'a [File], prefix: &str) -> Self {
        let files = files.iter().filter(|file| file.path.starts_with(prefix));
        let source = |file| Some((module_path(file)?, (file, code_without_tests(file))));
        Self(files.filter_map(source).collect())
    }

    pub(crate) fn modules(&self) -> BTreeMap<ItemPath<'_>, Module<'_>> {
        let is_module = |path: &ItemPath<'_>| self.0.keys().any(|module| module == path);
        let modules = self.0.iter().map(|(path, (file, code))| {
            let module = Module::parse(path, &file.path, code, is_module);
            (path.clone(), module)
        });
        modules.collect()
    }
}

/// `None` for a file that is not a module of a crate, or has only tests.
fn module_path(file: &File) -> Option<ItemPath<'_>> {
    let (folder, name) = file.path.strip_suffix(".rs")?.split_once("/src/")?;
    let mut path = vec![folder];
    if !matches!(name, "lib" | "main") {
        path.extend(name.split('/').filter(|part| *part != "mod"));
    }
    (!path.contains(&"tests")).then_some(path)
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
            code,
            paths,
            imports,
        }
    }
}

/// Splits code into words, `::` and single characters.
pub(crate) fn tokenize(code: &str) -> Vec<&str> {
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
