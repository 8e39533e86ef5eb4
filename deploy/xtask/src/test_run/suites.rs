//! The suites of tests, and what each needs.

use clap::ValueEnum;

use super::needs::Need;
use super::{argument_name, pytest};
use crate::python;

/// The package whose test programs are suites of their own.
pub(super) const SUITES_PACKAGE: &str = "cluster-tests";

/// The suites, in the order in which they start. All but `UnitTests`, `Python` and `Dashboard` are
/// the test program of that name in [`SUITES_PACKAGE`].
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(super) enum Suite {
    Tidy,
    UnitTests,
    Python,
    Compat,
    Simulation,
    Processes,
    Gpu,
    Dashboard,
}

/// Suites in different queues run at the same time, so that some compute while others wait.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Queue {
    /// The largest suites. They never run at the same time, or tests would miss their deadlines.
    Main,
    /// The small suites, which end at about the same time as the unit tests.
    Side,
    /// Tests without deadlines. They run at the lowest priority, on idle cores.
    Background,
}

impl Queue {
    pub(super) const ALL: [Self; 3] = [Self::Main, Self::Side, Self::Background];
}

/// What the tests of single crates need besides libtorch.
const CRATE_NEEDS: [(&str, &[Need]); 4] = [
    // For the NVRTC that torch brings.
    ("convoy-kernels", &[Need::Python(&python::TORCHVISION)]),
    ("convoy-torch", &[Need::Python(&python::TORCHVISION)]),
    (
        "convoy-graph-training",
        &[Need::Python(&python::TORCHVISION)],
    ),
    (
        "xtask",
        &[
            Need::Linters,
            Need::Python(&python::CARGO_DENY),
            Need::Python(&python::WHEEL),
        ],
    ),
];

/// What all tests on real processes need.
const CLUSTER_NEEDS: [Need; 4] = [
    Need::Compilers,
    Need::Libtorch,
    Need::Namespaces,
    Need::Python(&python::TORCHVISION),
];

/// What `deploy/examples/python` needs besides PyTorch.
pub(super) const EXAMPLE_NEEDS: [Need; 2] = [
    Need::Python(&python::EXAMPLE_PACKAGES),
    Need::Python(&python::LIGHTNING),
];

const PROCESS_NEEDS: [Need; 6] = [
    Need::Python(&python::EXAMPLE_PACKAGES),
    Need::Python(&python::LIGHTNING),
    Need::Python(&python::TRAINER_PACKAGES),
    Need::Python(&python::PIPELINE_PACKAGES),
    Need::Python(&python::UV),
    Need::Python(&python::TENSORBOARD),
];

const SLOW_PROCESS_NEEDS: [Need; 8] = [
    Need::Dataset,
    Need::S3Server,
    Need::Browser,
    Need::Python(&python::SCHEMATHESIS),
    Need::Python(&python::TRACKERS),
    Need::Python(&python::NOTEBOOK),
    Need::Python(&python::TORCHFT_DEPENDENCIES),
    Need::Python(&python::TORCHFT),
];

impl Suite {
    pub(super) fn name(self) -> String {
        argument_name(&self)
    }

    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Tidy => "checking the source tree's conventions",
            Self::UnitTests => "the tests of each crate",
            Self::Python => "the unit tests of the Python worker",
            Self::Compat => "compatibility with the interfaces and files of past releases",
            Self::Simulation => "coordinators and jobs under simulated random faults",
            Self::Processes => "clusters of real processes",
            Self::Gpu => "jobs on simulated GPUs",
            Self::Dashboard => "browser tests in Chromium, against mock coordinators",
        }
    }

    pub(super) fn queue(self) -> Queue {
        match self {
            // The browser tests and the process tests slow each other down if they run together.
            Self::UnitTests | Self::Processes | Self::Gpu | Self::Dashboard => Queue::Main,
            Self::Tidy | Self::Python | Self::Compat => Queue::Side,
            Self::Simulation => Queue::Background,
        }
    }

    /// Whether its tests start the programs that we ship.
    pub(super) fn starts_programs(self) -> bool {
        matches!(self, Self::Compat | Self::Processes | Self::Gpu)
    }

    /// What the suite's slow tests need if `is_slow`, and otherwise what its other tests need.
    pub(super) fn needs(self, is_slow: bool) -> Vec<Need> {
        let mut needs = match self {
            Self::Tidy | Self::Simulation => vec![Need::Compilers],
            // The slow tests of the other crates need only libtorch.
            Self::UnitTests if is_slow => crate_needs("convoy-graph-training"),
            Self::UnitTests => {
                Vec::from_iter(CRATE_NEEDS.iter().flat_map(|row| crate_needs(row.0)))
            }
            Self::Python => {
                let mut needs = vec![Need::Compilers, Need::Libtorch];
                needs.extend(pytest::packages(is_slow).into_iter().map(Need::Python));
                needs
            }
            Self::Compat | Self::Gpu => CLUSTER_NEEDS.to_vec(),
            Self::Processes => [&CLUSTER_NEEDS[..], &PROCESS_NEEDS].concat(),
            Self::Dashboard => vec![Need::Browser],
        };
        if is_slow && self.starts_programs() {
            needs.extend(EXAMPLE_NEEDS);
        }
        if is_slow && matches!(self, Self::Compat | Self::Gpu) {
            needs.push(Need::Python(&python::TRAINER_PACKAGES));
        }
        if is_slow && self == Self::Processes {
            needs.extend(SLOW_PROCESS_NEEDS);
        }
        needs
    }
}

/// What the tests of the crate `package` need.
pub(super) fn crate_needs(package: &str) -> Vec<Need> {
    let mut needs = vec![Need::Compilers, Need::Libtorch];
    if let Some((_, more)) = CRATE_NEEDS.iter().find(|(name, _)| *name == package) {
        needs.extend(*more);
    }
    needs
}
