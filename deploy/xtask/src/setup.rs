//! The parts of set-up in their order: what is already right is left alone, so all of it works offline later.

use std::path::Path;

use anyhow::Result;
use convoy_setup::dataset;

use crate::libtorch::Plan;
use crate::steps::{Ending, Steps};
use crate::system_packages::Needs;
use crate::workspace::Workspace;
use crate::{libtorch, system_packages};

/// What building, testing and the example job need.
pub(crate) fn everything(
    workspace: &Workspace,
    named: Option<&Path>,
    steps: &mut Steps,
) -> Result<()> {
    let place = workspace.dataset();
    let is_missing = dataset::is_missing(&place);
    prepare(workspace, named, is_missing, steps)?;
    steps.run("dataset", "Fashion-MNIST, 31 MB", || {
        dataset::ensure_installed(&place)?;
        Ok(if is_missing {
            Ending::Done
        } else {
            Ending::AlreadyRight(workspace.shown(&place))
        })
    })
}

/// What building needs.
pub(crate) fn build_only(
    workspace: &Workspace,
    named: Option<&Path>,
    steps: &mut Steps,
) -> Result<()> {
    prepare(workspace, named, false, steps)
}

fn prepare(
    workspace: &Workspace,
    named: Option<&Path>,
    python: bool,
    steps: &mut Steps,
) -> Result<()> {
    let plan = libtorch::plan(workspace, named)?;
    let (pip, what) = match &plan {
        Plan::Use { .. } => (false, "linking the one that is there".to_owned()),
        Plan::Fetch(why) => (
            true,
            format!("{why}, so 544 MB are downloaded into .libtorch"),
        ),
    };
    steps.run("system packages", "C++ compiler, Python", || {
        system_packages::establish(&Needs { pip, python })
    })?;
    steps.run("libtorch", &what, || libtorch::establish(workspace, &plan))
}
