//! Starts the process groups for `convoy bench train`. Competitors with the same `Framework` value
//! share a group, unless memory is measured.

use std::time::Duration;

use anyhow::Context;
use convoy_cli::worker_program::WorkerProgram;
use convoy_testbed::bench::arguments::developer::TrainArguments;
use convoy_testbed::bench::group::{ProcessGroup, TurnResult};
use convoy_testbed::bench::python::Python;
use serde_json::Value;

use super::competitor::{Competitor, Framework};
use super::workload::Workload;
use crate::processes::peak_resident_bytes;

const SCRIPT: &str = concat!(include_str!("../small_cnn.py"), include_str!("../train.py"));
/// Ample for a few ResNet steps on a slow core, or for one compilation.
const TURN_TIMEOUT: Duration = Duration::from_secs(900);

pub(super) struct CompetitorGroups {
    groups: Vec<(Framework, ProcessGroup)>,
    /// The index of each competitor's group.
    indexes: Vec<usize>,
}

impl CompetitorGroups {
    pub(super) async fn start(
        python: Option<&Python>,
        workload: &Workload,
        arguments: &TrainArguments,
        workers: u32,
        competitors: &[Competitor],
    ) -> anyhow::Result<Self> {
        let worker = WorkerProgram::find_with_libtorch()?;
        let data_shards = arguments.shards.iter().copied().max().unwrap_or(1);
        let (mut groups, mut indexes) = (Vec::<(Framework, ProcessGroup)>::new(), Vec::new());
        for framework in competitors.iter().map(Competitor::framework) {
            let shared = groups
                .iter()
                .position(|(existing, _)| *existing == framework && !arguments.memory);
            indexes.push(shared.unwrap_or(groups.len()));
            if shared.is_some() {
                continue;
            }
            let group = match framework {
                Framework::Convoy(mode) => {
                    let config = workload.convoy_config(mode, data_shards).to_string();
                    let command = || {
                        let mut command = worker.command();
                        command
                            .args(["bench-train", "--config", &config])
                            // Required for deterministic cuBLAS results.
                            .env("CUBLAS_WORKSPACE_CONFIG", ":4096:8");
                        command
                    };
                    ProcessGroup::start("convoy", workers, command).await?
                }
                Framework::Pytorch => {
                    let python = python.context("this competitor needs Python")?;
                    let config = workload.torch_config().to_string();
                    let command = || {
                        let mut command = python.command(SCRIPT);
                        command.args(["--config", &config]);
                        command
                    };
                    ProcessGroup::start("pytorch", workers, command).await?
                }
            };
            groups.push((framework, group));
        }
        Ok(Self { groups, indexes })
    }

    pub(super) async fn run_turn(
        &mut self,
        competitor: usize,
        turn: &Value,
    ) -> anyhow::Result<Vec<TurnResult>> {
        let (_, group) = &mut self.groups[self.indexes[competitor]];
        group.run_turn(turn, TURN_TIMEOUT).await
    }

    /// The highest peak resident memory of any of the competitor's processes.
    pub(super) fn peak_bytes(&self, competitor: usize) -> Option<u64> {
        let (_, group) = &self.groups[self.indexes[competitor]];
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
