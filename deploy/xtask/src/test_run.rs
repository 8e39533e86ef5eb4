//! `cargo xtask test`: runs all checks and tests, the named ones, or the slow steps.

mod build;
mod changes;
mod long;
mod needs;
mod runner;
mod selection;
mod suites;

use std::path::Path;

use anyhow::Result;
use clap::ValueEnum;

use self::long::LongStep;
use self::needs::Need;
use self::selection::Selection;
use crate::lint;
use crate::steps::{Sequence, Steps};
use crate::workspace::Workspace;

/// What to test.
#[derive(clap::Args)]
pub(crate) struct TestOptions {
    /// Run only these suites, crates or tests. Can't be combined with --long.
    ///
    /// The suites are tidy, unit-tests, compat, simulation, processes, gpu and dashboard. Name a
    /// crate by its package or its folder. Any other NAME selects the tests whose name contains it,
    /// and SUITE::NAME or CRATE::NAME searches only that suite or crate. A NAME that begins with
    /// `long_` selects slow tests.
    #[arg(value_name = "NAME", conflicts_with = "long")]
    names: Vec<String>,
    /// Add the slow steps. If steps are given, run only those.
    #[arg(long, value_name = "STEP", num_args = 0.., value_delimiter = ',')]
    long: Option<Vec<LongStep>>,
    /// Run only the slow steps affected by changes since this commit, including uncommitted ones.
    #[arg(long, value_name = "COMMIT", requires = "long")]
    since: Option<String>,
    /// Minutes for the slow simulation, and again for the fuzzer, not counting their builds.
    #[arg(long, value_name = "N", default_value_t = 10,
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    minutes: u32,
    /// Don't fail when tests that this machine should be able to run are skipped.
    #[arg(long)]
    allow_skips: bool,
}

/// What all parts of one run share.
struct TestRun<'a> {
    workspace: &'a Workspace,
    custom_libtorch: Option<&'a Path>,
    options: &'a TestOptions,
}

/// Installs what the chosen tests need, builds them and runs them.
pub(crate) fn run(
    workspace: &Workspace,
    custom_libtorch: Option<&Path>,
    options: &TestOptions,
    steps: &mut Steps,
) -> Result<()> {
    let run = TestRun {
        workspace,
        custom_libtorch,
        options,
    };
    // `long` is `None` without `--long`, and empty if that flag names no step.
    let Some(named_steps) = &options.long else {
        if options.names.is_empty() {
            return run.test_everything(steps);
        }
        return run.test(&Selection::parse_all(workspace, &options.names)?, steps);
    };
    // A bare `--long` adds the slow steps to the ordinary tests. Otherwise only slow steps run.
    let is_narrowed = !named_steps.is_empty() || options.since.is_some();
    if !is_narrowed {
        run.test_everything(steps)?;
    }
    let mut long_steps = named_steps.clone();
    if long_steps.is_empty() {
        long_steps = LongStep::value_variants().to_vec();
    }
    if let Some(commit) = &options.since {
        long_steps = changes::touched_steps(workspace, commit, &long_steps)?;
    }
    long::run(&run, &long_steps, steps)
}

/// How `value` is written on the command line.
fn argument_name(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

impl TestRun<'_> {
    /// Runs every suite. It also runs the linters, which this crate's own tests install anyway.
    fn test_everything(&self, steps: &mut Steps) -> Result<()> {
        // The format check fails most often, so run it before the build.
        lint::check_format(self.workspace, steps)?;
        self.test_after(&Selection::all_suites(), steps, |steps| {
            lint::check_scripts_and_dependencies(self.workspace, steps)
        })
    }

    fn test(&self, selections: &[Selection], steps: &mut Steps) -> Result<()> {
        self.test_after(selections, steps, |_| Ok(()))
    }

    /// Installs what `selections` need and runs `check` during the build. Then runs the tests.
    fn test_after(
        &self,
        selections: &[Selection],
        steps: &mut Steps,
        check: impl FnOnce(&mut Steps) -> Result<()> + Send,
    ) -> Result<()> {
        let needs = Vec::from_iter(selections.iter().flat_map(Selection::needs));
        let scopes = selections.iter().flat_map(|selection| &selection.scopes);
        let scopes = Vec::from_iter(scopes.cloned());
        Need::install_for_build(self.workspace, self.custom_libtorch, &needs, steps)?;
        let mut programs = Vec::new();
        let build: Sequence<'_> = Box::new(|steps| {
            programs = build::build(self.workspace, &scopes, steps)?;
            Ok(())
        });
        let install: Sequence<'_> = Box::new(|steps| {
            Need::install_for_tests(self.workspace, &needs, steps)?;
            check(steps)
        });
        steps.run_concurrently(vec![install, build])?;
        runner::run(self, selections, &programs, steps)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Arguments {
        #[command(flatten)]
        options: TestOptions,
    }

    fn parse(line: &str) -> Result<TestOptions, clap::Error> {
        Arguments::try_parse_from(line.split(' ')).map(|arguments| arguments.options)
    }

    #[test]
    fn slow_steps_are_chosen_by_name() {
        assert_eq!(parse("test").unwrap().long, None);
        assert_eq!(parse("test --long --since a").unwrap().long, Some(vec![]));
        assert_eq!(
            parse("test --long accuracy fuzz").unwrap().long,
            Some(vec![LongStep::Accuracy, LongStep::Fuzz])
        );
        let error = parse("test --long nothing").err().unwrap();
        assert!(error.to_string().contains("process-tests"), "{error}");
    }

    #[test]
    fn options_that_would_be_ignored_are_refused() {
        assert!(parse("test --since HEAD").is_err());
        assert!(parse("test tidy --long").is_err());
    }
}
