//! Turns the names of `cargo xtask test NAME...` into the tests that they stand for.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;

use super::areas::Area;
use super::needs::Need;
use super::suites::{self, SUITES_PACKAGE, Suite};
use crate::workspace::Workspace;

/// The prefix of the name of every slow test. Slow tests are `#[ignore]`d.
pub(super) const SLOW_PREFIX: &str = "long_";

/// A set of test programs.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Scope {
    Suite(Suite),
    /// The unit and integration tests of the package with this name.
    Crate(String),
}

/// The tests that run as one step.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Selection {
    /// The name of the step.
    pub(super) name: String,
    /// Never empty.
    pub(super) scopes: Vec<Scope>,
    /// Only tests whose full name contains this are run.
    pub(super) filter: Option<String>,
    /// Only tests of these areas are run.
    pub(super) areas: Option<Vec<Area>>,
    /// Whether it may turn out to have no tests. A name that the user typed may not.
    pub(super) may_be_empty: bool,
    /// Replaces what the scopes need, for tests that need less.
    pub(super) own_needs: Option<&'static [Need]>,
}

impl Scope {
    /// Finds the suite or crate called `name`. A crate can also be named by its folder.
    fn parse_all(workspace: &Workspace, name: &str) -> Vec<Self> {
        if let Ok(suite) = Suite::from_str(name, false) {
            return vec![Self::Suite(suite)];
        }
        let folder = workspace.root.join(name);
        let package_name = name.replace('_', "-");
        let mut packages = workspace.packages.iter();
        match packages.find(|package| package.name == package_name || package.folder == folder) {
            // The package of the suites stands for all suites but those of unit tests.
            Some(package) if package.name == SUITES_PACKAGE => {
                let suites = Suite::value_variants().iter().copied();
                let suites =
                    suites.filter(|suite| !matches!(suite, Suite::UnitTests | Suite::Python));
                suites.map(Self::Suite).collect()
            }
            Some(package) => vec![Self::Crate(package.name.clone())],
            None => {
                // Not a package, but it may be the folder of a suite, such as `tests/browser`.
                let is_suite_folder = folder.parent() == Some(&workspace.root.join("tests"));
                let scope = Self::containing(workspace, &folder).filter(|_| is_suite_folder);
                Vec::from_iter(scope)
            }
        }
    }

    /// The scope whose tests are built from `path`.
    fn containing(workspace: &Workspace, path: &Path) -> Option<Self> {
        let path = workspace.root.join(path);
        let package = workspace.package_of(&path)?;
        if package.name != SUITES_PACKAGE {
            return Some(Self::Crate(package.name.clone()));
        }
        let folder = path.strip_prefix(&package.folder).ok()?.iter().next()?;
        if folder == "browser" {
            return Some(Self::Suite(Suite::Dashboard));
        }
        Suite::from_str(folder.to_str()?, false)
            .ok()
            .map(Self::Suite)
    }

    /// The scopes that may have tests whose name contains `filter`, so that no others are built.
    fn search(workspace: &Workspace, filter: &str) -> Result<Vec<Self>> {
        let mut parts = filter.split("::").filter(|part| !part.is_empty());
        // Search the sources for one part of the filter, avoiding `tests`, which is everywhere. The
        // part may be only a piece of a name, so it is matched as a substring.
        let Some(part) = parts.clone().find(|part| *part != "tests").or(parts.next()) else {
            return Ok(Vec::new());
        };
        let mut scopes = Vec::new();
        let mut files = workspace.source_files()?;
        files.retain(|file| file.ends_with(".rs"));
        for file in files {
            let source = fs::read_to_string(workspace.root.join(&file))
                .with_context(|| format!("cannot read {file}"))?;
            // The names of tests that a macro generates can't be parsed, so any mention counts
            // there.
            let generates_tests = source.contains("#[test]")
                && source.lines().any(|line| line.starts_with("macro_rules!"));
            let is_declared = || test_and_module_names(&source).any(|name| name.contains(part));
            if source.contains(part)
                && (generates_tests || is_declared())
                && let Some(scope) = Self::containing(workspace, Path::new(&file))
                && !scopes.contains(&scope)
            {
                scopes.push(scope);
            }
        }
        Ok(scopes)
    }

    /// The name by which `cargo xtask test` selects it.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Suite(suite) => suite.name(),
            Self::Crate(package) => package.clone(),
        }
    }

    /// The suite that it is a part of.
    pub(super) fn suite(&self) -> Suite {
        match self {
            Self::Suite(suite) => *suite,
            Self::Crate(_) => Suite::UnitTests,
        }
    }
}

/// The names of the modules and tests that Rust source declares.
fn test_and_module_names(source: &str) -> impl Iterator<Item = &str> {
    // `]` stays part of a word, so that `#[test]` yields the word `test]`.
    let words = source.split(|letter: char| !letter.is_alphanumeric() && !"_]".contains(letter));
    let mut previous = "";
    let mut follows_test_attribute = false;
    words.filter(|word| !word.is_empty()).filter(move |word| {
        // A name is the word after `mod`, or after the first `fn` that follows `#[test]` or
        // `#[tokio::test]`. The flag is set by the attribute, and cleared by that name.
        let is_name = previous == "mod" || (previous == "fn" && follows_test_attribute);
        follows_test_attribute &= previous != "fn";
        follows_test_attribute |= *word == "test]" || (*word == "test" && previous == "tokio");
        previous = word;
        is_name
    })
}

impl Selection {
    /// The whole of `suite`, without its slow tests.
    pub(super) fn suite(suite: Suite) -> Self {
        Self::new(&suite.name(), vec![Scope::Suite(suite)], None)
    }

    /// The tests of `suite` whose name contains `filter`.
    pub(super) fn filtered(suite: Suite, filter: &str) -> Self {
        let name = format!("{}::{filter}", suite.name());
        Self::new(&name, vec![Scope::Suite(suite)], Some(filter))
    }

    /// All tests of `scope` but the slow ones. Some crates have none.
    pub(super) fn scope(scope: Scope) -> Self {
        Self::new(&scope.name(), vec![scope], None).allow_empty()
    }

    pub(super) fn allow_empty(self) -> Self {
        Self {
            may_be_empty: true,
            ..self
        }
    }

    /// The tests of `areas` without their slow ones, as one step for each suite. Some areas have
    /// only slow tests.
    pub(super) fn areas(areas: &[Area]) -> Vec<Self> {
        let mut suites = Suite::value_variants().to_vec();
        suites.retain(|suite| areas.iter().any(|area| area.suite() == *suite));
        let selection = |suite| Self {
            areas: Some(areas.to_vec()),
            ..Self::suite(suite)
        };
        suites.into_iter().map(selection).collect()
    }

    pub(super) fn slow_area(area: Area) -> Self {
        Self {
            // A failure names the step as the arguments that repeat it.
            name: format!("--long --area {}", area.name()),
            areas: Some(vec![area]),
            ..Self::filtered(area.suite(), SLOW_PREFIX)
        }
    }

    pub(super) fn all_suites() -> Vec<Self> {
        let suites = Suite::value_variants().iter();
        suites.copied().map(Self::suite).collect()
    }

    fn new(name: &str, scopes: Vec<Scope>, filter: Option<&str>) -> Self {
        Self {
            name: name.to_owned(),
            scopes,
            filter: filter.map(str::to_owned),
            areas: None,
            may_be_empty: false,
            own_needs: None,
        }
    }

    /// Fails if a name matches nothing, before anything is installed or built.
    pub(super) fn parse_all(workspace: &Workspace, names: &[String]) -> Result<Vec<Self>> {
        let mut selections = Vec::new();
        for name in names {
            let selection = Self::parse(workspace, name)?;
            if !selections.contains(&selection) {
                selections.push(selection);
            }
        }
        Ok(selections)
    }

    fn parse(workspace: &Workspace, name: &str) -> Result<Self> {
        ensure!(!name.is_empty(), "the name of a test is empty");
        let (scope_name, filter) = name.split_once("::").unwrap_or((name, ""));
        let scopes = Scope::parse_all(workspace, scope_name);
        // `tests::NAME` is how Rust prints the name of a unit test, and does not mean the folder.
        if !scopes.is_empty() && !name.starts_with("tests::") {
            let filter = Some(filter).filter(|filter| !filter.is_empty());
            return Ok(Self::new(name, scopes, filter));
        }
        // The name is no suite or crate, so it is a filter on the names of tests.
        let scopes = Scope::search(workspace, name)?;
        if scopes.is_empty() {
            let suites = Vec::from_iter(Suite::value_variants().iter().map(|suite| suite.name()));
            bail!(
                "no suite, crate or test is called {name:?}; the suites are {}. To select a crate, give its package name or its folder",
                suites.join(", ")
            );
        }
        Ok(Self::new(name, scopes, Some(name)))
    }

    /// Whether the test `name` of `suite` is in the selected areas.
    pub(super) fn is_in_areas(&self, suite: Suite, name: &str) -> bool {
        let Some(areas) = &self.areas else {
            return true;
        };
        Area::containing(suite, name).is_some_and(|area| areas.contains(&area))
    }

    /// Whether it selects slow tests.
    pub(super) fn is_slow(&self) -> bool {
        let filter = self.filter.as_deref().unwrap_or_default();
        let last_part = filter.rsplit("::").next().unwrap_or_default();
        // pytest needs this prefix before the name of each test.
        let name = last_part.strip_prefix("test_").unwrap_or(last_part);
        name.starts_with(SLOW_PREFIX)
    }

    pub(super) fn needs(&self) -> Vec<Need> {
        if let Some(needs) = self.own_needs {
            return needs.to_vec();
        }
        let scope_needs = |scope: &Scope| match scope {
            Scope::Suite(suite) => suite.needs(self.is_slow()),
            Scope::Crate(package) => suites::crate_needs(package),
        };
        self.scopes.iter().flat_map(scope_needs).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str) -> Result<Selection> {
        Selection::parse(&Workspace::locate().unwrap(), name)
    }

    fn crate_scope(package: &str) -> Vec<Scope> {
        vec![Scope::Crate(package.to_owned())]
    }

    #[test]
    fn crate_is_named_by_its_package_or_its_folder() {
        for name in ["convoy-data", "convoy_data", "worker/data", "worker/data/"] {
            let selection = parse(name).unwrap();
            assert_eq!(selection.scopes, crate_scope("convoy-data"), "{name}");
            assert_eq!(selection.filter, None);
        }
    }

    #[test]
    fn suite_is_named_by_itself_or_its_folder() {
        for (name, suite) in [
            ("gpu", Suite::Gpu),
            ("tests/gpu", Suite::Gpu),
            ("tests/browser", Suite::Dashboard),
        ] {
            assert_eq!(parse(name).unwrap().scopes, [Scope::Suite(suite)]);
        }
    }

    #[test]
    fn part_after_a_suite_or_crate_filters_its_tests() {
        let selection = parse("coordinator::leader::jobs").unwrap();
        assert_eq!(selection.scopes, crate_scope("convoy-coordinator"));
        assert_eq!(selection.filter.as_deref(), Some("leader::jobs"));
        assert!(!selection.is_slow());
        assert!(parse("processes::python::long_").unwrap().is_slow());
    }

    #[test]
    fn test_is_looked_for_only_where_it_is_declared() {
        for name in ["looked_for_only_where", "tests::test_is_looked_for_only"] {
            assert_eq!(parse(name).unwrap().scopes, crate_scope("xtask"));
        }
        let selection = parse("rendezvous::allreduce_across").unwrap();
        assert!(selection.scopes.contains(&Scope::Suite(Suite::Processes)));
    }

    #[test]
    fn only_tests_and_modules_count_as_names() {
        let source = "mod a; fn b() {} #[test] #[ignore = \"x\"] fn c() { fn d() {} }\n\
                      #[tokio::test(start_paused = true)] async fn e() {} #[tokio::test] fn f() {}";
        let names = Vec::from_iter(test_and_module_names(source));
        assert_eq!(names, ["a", "c", "e", "f"]);
    }

    #[test]
    fn unknown_name_is_refused_with_the_suites() {
        for name in ["no_such_behaviour", "::", "worker/nothing"] {
            let error = parse(name).unwrap_err().to_string();
            assert!(error.contains("the suites are tidy, unit-tests"), "{error}");
        }
    }

    #[test]
    fn areas_run_as_one_step_for_each_suite() {
        let selections = Selection::areas(&[Area::Data, Area::Ranks, Area::Gpu]);
        let names = Vec::from_iter(selections.iter().map(|selection| &selection.name));
        assert_eq!(names, ["processes", "gpu"]);
        assert!(selections[0].is_in_areas(Suite::Processes, "python::ranks::a"));
        assert!(!selections[0].is_in_areas(Suite::Processes, "training::a"));
        assert!(selections[1].is_in_areas(Suite::Gpu, "training::a"));
    }

    #[test]
    fn simulation_needs_only_compilers() {
        let selection = parse("simulation::long_").unwrap();
        assert_eq!(selection.needs(), [Need::Compilers]);
    }
}
