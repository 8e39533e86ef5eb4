//! Starts the process groups for `convoy bench train`. Competitors (the configurations that are
//! compared) share a group if they have the same `Framework` value and TLS setting, unless memory
//! is measured. With a script, each Convoy competitor runs as a real job instead.

use anyhow::Context;
use convoy_cli::worker_program::WorkerProgram;
use convoy_network::write_exporter;
use convoy_process::default_environment;
use convoy_testbed::scratch_folder::ScratchFolder;
use serde_json::Value;

use super::TURN_TIMEOUT;
use super::competitor::{Competitor, Framework};
use super::gated_job::GatedJob;
use super::workload::Workload;
use crate::arguments::developer::TrainArguments;
use crate::group::{ProcessGroup, TurnResult};
use crate::processes::peak_resident_bytes;
use crate::python::Python;

const SCRIPT: &str = concat!(include_str!("../small_cnn.py"), include_str!("../train.py"));
const DDP_SCRIPT: &str = include_str!("ddp.py");

pub(super) struct CompetitorGroups {
    /// The process groups, each paired with the first competitor that uses it.
    groups: Vec<(Competitor, ProcessGroup)>,
    /// For each competitor, the group or job that runs its timed steps.
    runners: Vec<Runner>,
    /// The folder from which the PyTorch groups import the exporter.
    _exporter: ScratchFolder,
}

enum Runner {
    /// An index into `groups`.
    Group(usize),
    Job(Box<GatedJob>),
}

impl CompetitorGroups {
    pub(super) async fn start(
        python: Option<&Python>,
        workload: &Workload,
        arguments: &TrainArguments,
        workers: u32,
        competitors: &[Competitor],
    ) -> anyhow::Result<Self> {
        let python = || python.context("the comparison with PyTorch needs Python");
        let data_shards = arguments.shards.iter().copied().max().unwrap_or(1);
        let (mut groups, mut runners) = (Vec::<(Competitor, ProcessGroup)>::new(), Vec::new());
        let exporter = write_temporary_exporter()?;
        for competitor in competitors {
            let framework = competitor.framework();
            if let (Framework::Convoy(mode), Some(_)) = (framework, &workload.script) {
                let shards = competitor.micro_batches() * workers;
                let job = GatedJob::start(python()?, workload, mode, workers, shards).await?;
                runners.push(Runner::Job(Box::new(job)));
                continue;
            }
            // With `--memory` no group is shared, so that each peak belongs to one competitor.
            let shared = groups.iter().position(|(first, _)| {
                first.framework() == framework
                    && first.uses_tls() == competitor.uses_tls()
                    && !arguments.memory
            });
            // If no group fits, the one that is started below gets the next index.
            runners.push(Runner::Group(shared.unwrap_or(groups.len())));
            if shared.is_some() {
                continue;
            }
            let group = match framework {
                Framework::Convoy(mode) => {
                    let worker = WorkerProgram::find_with_libtorch()?;
                    let config = workload.convoy_config(mode, data_shards).to_string();
                    let command = || {
                        let mut command = worker.command();
                        command
                            .args(["bench-train", "--config", &config])
                            .args(competitor.uses_tls().then_some("--tls"))
                            .envs(default_environment(arguments.gpu));
                        command
                    };
                    ProcessGroup::start("convoy", workers, command).await?
                }
                Framework::Pytorch => {
                    let python = python()?;
                    let script = workload.script.as_ref().map_or(SCRIPT, |_| DDP_SCRIPT);
                    let config = workload.torch_config(exporter.path()).to_string();
                    let command = || {
                        let mut command = python.command(script);
                        command.args(["--config", &config]);
                        command
                    };
                    ProcessGroup::start("pytorch", workers, command).await?
                }
            };
            groups.push((competitor.clone(), group));
        }
        Ok(Self {
            groups,
            runners,
            _exporter: exporter,
        })
    }

    pub(super) async fn run_turn(
        &mut self,
        index: usize,
        competitor: &Competitor,
        steps: u32,
        warm_up: u32,
    ) -> anyhow::Result<Vec<TurnResult>> {
        match &mut self.runners[index] {
            Runner::Group(group) => {
                let (_, group) = &mut self.groups[*group];
                let turn = competitor.turn_request(steps, warm_up);
                group.run_turn(&turn, TURN_TIMEOUT).await
            }
            Runner::Job(job) => Ok(vec![job.run_turn(steps, warm_up).await?]),
        }
    }

    /// The highest peak resident memory of any of the competitor's processes.
    pub(super) fn peak_bytes(&self, competitor: usize) -> Option<u64> {
        let Runner::Group(group) = self.runners[competitor] else {
            return None;
        };
        let (_, group) = &self.groups[group];
        group.pids().filter_map(peak_resident_bytes).max()
    }

    pub(super) fn metadata(&self) -> Vec<Value> {
        self.groups
            .iter()
            .map(|(_, group)| group.metadata())
            .collect()
    }

    pub(super) async fn shutdown(self) -> anyhow::Result<()> {
        for (_, group) in self.groups {
            group.shutdown().await?;
        }
        Ok(())
    }
}

fn write_temporary_exporter() -> anyhow::Result<ScratchFolder> {
    let folder = ScratchFolder::create(&std::env::temp_dir(), "convoy-bench-exporter")?;
    write_exporter(folder.path())
        .context("cannot write the export script to a temporary folder")?;
    Ok(folder)
}
