//! Checks that the imports within `convoy_worker` go one way, including those inside functions.
//!
//! A package may import only the packages below it. Within a package, modules form no cycle, not
//! counting imports under `if TYPE_CHECKING:`.

use std::collections::{BTreeMap, BTreeSet};

use crate::tree::{File, Finding};

const FOLDER: &str = "worker/python/convoy_worker/";
const PREFIX: &str = "convoy_worker.";

/// The packages and top-level modules, from the bottom up.
const LAYERS: [&str; 16] = [
    "process",
    "patches",
    "tensors",
    "objects",
    "script",
    "state",
    "distributed",
    "data",
    "training",
    "diagnostics",
    "loss",
    "ranks",
    "frameworks",
    "finishing",
    "comparison",
    "interface",
];

/// One imported name, which is a module or an item of one.
struct Import {
    /// Relative to `convoy_worker`, such as `data.loading.Batch`.
    name: String,
    line: usize,
    is_for_types: bool,
}

/// For each module, the modules that it imports at run time.
type Graph = BTreeMap<String, BTreeSet<String>>;

pub(crate) fn findings(files: &[File]) -> Vec<Finding> {
    let named_files = files
        .iter()
        .filter_map(|file| Some((module_name(file)?, file)));
    let modules = BTreeMap::from_iter(named_files);
    let mut findings = Vec::new();
    let mut graph = Graph::new();
    for (module, file) in &modules {
        findings.extend(unreadable_imports(file));
        let Some(own_layer) = layer(module) else {
            let message = format!("add its package to LAYERS in {}", file!());
            findings.push(Finding::new(&file.path, 0, message));
            continue;
        };
        for import in imports(&file.text) {
            if layer(&import.name) > Some(own_layer) {
                let message = format!("`{}` is in a higher package: pass it in", import.name);
                findings.push(Finding::new(&file.path, import.line, message));
            }
            let parent = import.name.rsplit_once('.').unwrap_or_default().0;
            let mut candidates = [import.name.as_str(), parent].into_iter();
            let imported = candidates.find(|name| modules.contains_key(*name));
            if let Some(imported) = imported.filter(|_| !import.is_for_types) {
                let edges = graph.entry(module.clone()).or_default();
                edges.insert(imported.to_owned());
            }
        }
    }
    for (module, file) in &modules {
        if imports_itself(&graph, module) {
            let message = "it is in an import cycle: move what both sides need to a new module";
            findings.push(Finding::new(&file.path, 0, message));
        }
    }
    findings
}

/// Such as `data.loading`. `None` for other files, and for the `__init__.py` of the root.
fn module_name(file: &File) -> Option<String> {
    let path = file.path.strip_prefix(FOLDER)?.strip_suffix(".py")?;
    let name = path.trim_end_matches("/__init__").replace('/', ".");
    (name != "__init__").then_some(name)
}

fn layer(name: &str) -> Option<usize> {
    let package = name.split('.').next()?;
    LAYERS.iter().position(|layer| *layer == package)
}

/// Finds the forms of import that [`imports`] does not read.
fn unreadable_imports(file: &File) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (index, line) in file.text.lines().map(str::trim_start).enumerate() {
        if line.starts_with("from .") || line.starts_with("import convoy_worker") {
            let message = "write this as `from convoy_worker... import ...`";
            findings.push(Finding::new(&file.path, index + 1, message));
        }
    }
    findings
}

/// Reads the statements `from convoy_worker... import ...`, as `ruff format` writes them.
fn imports(source: &str) -> Vec<Import> {
    let mut found = Vec::new();
    let mut is_for_types = false;
    let mut lines = source.lines().enumerate();
    while let Some((index, line)) = lines.next() {
        if line.starts_with(|first: char| !first.is_whitespace()) {
            is_for_types = line == "if TYPE_CHECKING:";
        }
        let statement = line.trim_start().strip_prefix("from ");
        let Some((module, names)) = statement.and_then(|rest| rest.split_once(" import ")) else {
            continue;
        };
        let mut names = Vec::from_iter(names.split(','));
        if names == ["("] {
            let following = lines.by_ref().map(|(_, line)| line.trim());
            names = following.take_while(|line| *line != ")").collect();
        }
        for name in names
            .iter()
            .filter_map(|name| name.split_whitespace().next())
        {
            let full_name = format!("{module}.{}", name.trim_end_matches(','));
            found.extend(full_name.strip_prefix(PREFIX).map(|name| Import {
                name: name.to_owned(),
                line: index + 1,
                is_for_types,
            }));
        }
    }
    found
}

fn imports_itself(graph: &Graph, module: &str) -> bool {
    let mut reached = BTreeSet::new();
    let mut pending = vec![module];
    while let Some(next) = pending.pop() {
        let imported = graph.get(next).into_iter().flatten().map(String::as_str);
        pending.extend(imported.filter(|name| reached.insert(*name)));
    }
    reached.contains(module)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(modules: &[(&str, &str)]) -> Vec<String> {
        let file = |(name, text): &(&str, &str)| File::new(&format!("{FOLDER}{name}.py"), text);
        let files = Vec::from_iter(modules.iter().map(file));
        let found = findings(&files).into_iter();
        found.map(|finding| finding.message).collect()
    }

    #[test]
    fn import_of_a_higher_package_is_found_even_inside_a_function() {
        let upwards = "def f():\n    from convoy_worker.ranks import (\n        step,\n    )\n";
        let downwards = "from convoy_worker import patches\n";
        let found = messages(&[("script/a", upwards), ("ranks/step", downwards)]);
        assert_eq!(found, ["`ranks.step` is in a higher package: pass it in"]);
    }

    #[test]
    fn cycle_within_a_package_is_found_unless_it_is_only_for_types() {
        let first = ("data/a", "from convoy_worker.data.b import B\n");
        let back = "from convoy_worker.data import a as other\n";
        assert_eq!(messages(&[first, ("data/b", back)]).len(), 2);
        let for_types = format!("if TYPE_CHECKING:\n    {back}");
        assert!(messages(&[first, ("data/b", &for_types)]).is_empty());
    }

    #[test]
    fn relative_import_and_unlisted_package_are_found() {
        assert_eq!(messages(&[("data/a", "from . import b\n")]).len(), 1);
        assert!(messages(&[("new/a", "")])[0].contains("LAYERS"));
    }
}
