//! Divides the tests on real processes into *areas*, so that a change need not run all of them.
//!
//! The slow tests of an area must take at most 20 minutes on two cores.

use clap::ValueEnum;

use super::argument_name;
use super::suites::Suite;

/// These two modules of the suite `processes` belong to no area, because each is a slow step of its
/// own.
pub(super) const ACCURACY_MODULE: &str = "examples";
pub(super) const VERSIONS_MODULE: &str = "versions";

/// The areas, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(crate) enum Area {
    /// `convoy run` with built-in networks, and its errors.
    Training,
    /// Exported networks, built-in tasks, starting weights and `convoy export`.
    Networks,
    /// Datasets, downloads, uploads and streaming.
    Data,
    /// Jobs that lose and gain workers.
    Recovery,
    /// Fault injection and chaos scenarios.
    Faults,
    /// Coordinators that crash, lose their disks or are replaced.
    Coordinators,
    /// Copies of checkpoints, buckets, drains, spot nodes and deletion.
    Checkpoints,
    /// Certificates, users, the sandbox and limits.
    Security,
    /// Jobs that run any command, packages and the scheduler.
    Commands,
    /// Local and multi-node runs, forks, sweeps and the Python client.
    Launch,
    /// The status API, events, traces, trackers and webhooks.
    Monitoring,
    /// Replays, recorded losses, NaNs and edited scripts.
    Debugging,
    /// Python scripts under faults, their pinned code and their files.
    Scripts,
    /// The checks of scripts, of their samples and of their samplers.
    ScriptChecks,
    /// Spares, compiled code, logged values and reports of scripts.
    ScriptFeatures,
    /// Scripts with ranks.
    Ranks,
    /// Lightning, Hugging Face and the example scripts.
    Trainers,
    /// `convoy bench`.
    Benchmarks,
    /// Built-in and exported networks on GPUs, and the health of GPUs.
    Gpu,
    /// Scripts and the sandbox on GPUs.
    GpuScripts,
}

impl Area {
    pub(super) fn all() -> &'static [Self] {
        Self::value_variants()
    }

    pub(super) fn name(self) -> String {
        argument_name(&self)
    }

    pub(super) fn suite(self) -> Suite {
        if matches!(self, Self::Gpu | Self::GpuScripts) {
            Suite::Gpu
        } else {
            Suite::Processes
        }
    }

    /// The modules of its suite that it contains, with those submodules that no other area names.
    fn modules(self) -> impl Iterator<Item = &'static str> {
        let modules = match self {
            Self::Training => {
                "bad_input failed_tests hardware machine memory mistakes numerics results training \
                 tutorial"
            }
            Self::Networks => "built_in_tasks exports gallery weights",
            Self::Data => {
                "downloads images inputs login_node python::decoding skipped_samples streaming"
            }
            Self::Recovery => "elastic schedules spares two_nodes unfit_nodes",
            Self::Faults => "faults scenarios",
            Self::Coordinators => {
                "chaos disks leaders linearizability recovery replaced_coordinators"
            }
            Self::Checkpoints => {
                "bucket_checkpoints copies drains node_disks removal repeated_ids spot"
            }
            Self::Security => {
                "insecure_listening limits other_users sandbox secrets several_hosts team"
            }
            Self::Commands => "commands scheduler",
            Self::Launch => "client forks growth hosts installed rendezvous runs setup sweeps",
            Self::Monitoring => "status_api tensorboard traces trackers watching webhooks",
            Self::Debugging => "not_finite profiles python::edits replay samples",
            Self::Scripts => "python",
            Self::ScriptChecks => {
                "mistakes::scripts python::rules python::samplers python::samples \
                 python::shard_warnings"
            }
            Self::ScriptFeatures => {
                "python::compiled python::logged_values python::reports python::spares"
            }
            Self::Ranks => "python::ranks",
            Self::Trainers => "python::frameworks python::trainers tutorial::lightning",
            Self::Benchmarks => "benchmarks",
            Self::Gpu => {
                "allocation built_in_tasks checks faults forks gallery health inference not_finite \
                 options pixels profiles replay sharing stages startup step submit training \
                 varying workspaces"
            }
            Self::GpuScripts => {
                "counts datasets failures kernels python pytorch rank_counts rank_faults \
                 rank_steps rehearsal sandbox script_operators script_steps"
            }
        };
        modules.split_whitespace()
    }

    /// The area of the test or module `path` of `suite`, such as `python::ranks::state`.
    pub(super) fn containing(suite: Suite, path: &str) -> Option<Self> {
        let enclosing = Self::modules_of(suite).filter(|(_, module)| is_within(path, module));
        let innermost = enclosing.max_by_key(|(_, module)| module.len());
        innermost.map(|(area, _)| area)
    }

    /// The areas that have tests in the module `path` of `suite`, or in its submodules.
    pub(super) fn overlapping(suite: Suite, path: &str) -> Vec<Self> {
        let submodules = Self::modules_of(suite).filter(|(_, module)| is_within(module, path));
        let mut areas = Vec::from_iter(submodules.map(|(area, _)| area));
        areas.extend(Self::containing(suite, path));
        areas
    }

    fn modules_of(suite: Suite) -> impl Iterator<Item = (Self, &'static str)> {
        let areas = Self::all().iter().filter(move |area| area.suite() == suite);
        areas.flat_map(|area| area.modules().map(|module| (*area, module)))
    }
}

/// Whether `path` is `module` or something in it. The empty name is the root module.
fn is_within(path: &str, module: &str) -> bool {
    let rest = path.strip_prefix(module);
    module.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// A module of the tests on real processes.
#[derive(Debug, PartialEq)]
pub(super) struct TestModule {
    pub(super) suite: Suite,
    /// Such as `python::ranks`. It is empty for the root module.
    pub(super) path: String,
}

impl TestModule {
    /// The module of a file of these tests. A file that is not Rust has the module of its folder.
    pub(super) fn from_file(path: &str) -> Option<Self> {
        let (folder, file) = path.strip_prefix("tests/")?.split_once('/')?;
        let mut suites = [Suite::Processes, Suite::Gpu].into_iter();
        let suite = suites.find(|suite| suite.name() == folder)?;
        let module = match file.strip_suffix(".rs") {
            Some("main") => "",
            Some(module) => module,
            None => file.rsplit_once('/').map_or("", |(folder, _)| folder),
        };
        let path = module.replace('/', "::");
        Some(Self { suite, path })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::workspace::Workspace;

    fn modules_with_tests() -> Vec<TestModule> {
        let workspace = Workspace::locate().unwrap();
        let mut modules = Vec::new();
        for file in workspace.source_files().unwrap() {
            let Some(module) = TestModule::from_file(&file) else {
                continue;
            };
            let source = fs::read_to_string(workspace.root.join(&file)).unwrap();
            if source.contains("#[test]") || source.contains("#[tokio::test") {
                modules.push(module);
            }
        }
        modules
    }

    #[test]
    fn every_process_test_belongs_to_an_area() {
        for TestModule { suite, path } in modules_with_tests() {
            let is_step = [ACCURACY_MODULE, VERSIONS_MODULE].contains(&path.as_str());
            assert!(
                Area::containing(suite, &path).is_some() || is_step,
                "add the module {path} of {suite:?} to an area in {}",
                file!()
            );
        }
    }

    #[test]
    fn every_module_of_an_area_has_tests_and_no_other_area() {
        let modules = modules_with_tests();
        for area in Area::all() {
            for module in area.modules() {
                let suite = area.suite();
                let path = module.to_owned();
                assert!(modules.contains(&TestModule { suite, path }), "{module}");
                assert_eq!(Area::containing(suite, module), Some(*area));
            }
        }
    }

    #[test]
    fn test_belongs_to_the_area_of_its_innermost_module() {
        let area = |test| Area::containing(Suite::Processes, test);
        assert_eq!(area("python::long_a"), Some(Area::Scripts));
        assert_eq!(area("python::ranks::state::long_a"), Some(Area::Ranks));
        assert_eq!(area("python::ranks_agree"), Some(Area::Scripts));
        assert_eq!(area("samples::long_a"), Some(Area::Debugging));
        assert_eq!(area("examples::long_a"), None);
    }
}
