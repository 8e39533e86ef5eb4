//! The processes of all contenders. Those of one side share theirs, unless memory is measured.

use std::time::Duration;

use anyhow::Context;
use convoy_cli::worker_program::WorkerProgram;
use convoy_process::Spawner;
use serde_json::Value;

use super::contender::{Contender, Side};
use super::workload::Workload;
use crate::bench::arguments::TrainArguments;
use crate::bench::group::{Answer, Group};
use crate::bench::python::Python;

const SCRIPT: &str = concat!(include_str!("../small_cnn.py"), include_str!("../train.py"));
/// A few ResNet steps on a slow core, many times over, or one compilation.
const TURN_LIMIT: Duration = Duration::from_secs(900);

pub(super) struct Groups {
    groups: Vec<(Side, Group)>,
    /// For each contender, the index of its group.
    indexes: Vec<usize>,
}

impl Groups {
    pub(super) async fn start(
        spawner: &Spawner,
        python: Option<&Python>,
        workload: &Workload,
        arguments: &TrainArguments,
        workers: u32,
        contenders: &[Contender],
    ) -> anyhow::Result<Self> {
        let worker = WorkerProgram::find_with_libtorch()?;
        let data_shards = arguments.shards.iter().copied().max().unwrap_or(1);
        let (mut groups, mut indexes) = (Vec::<(Side, Group)>::new(), Vec::new());
        for side in contenders.iter().map(Contender::side) {
            let shared = groups
                .iter()
                .position(|(own, _)| *own == side && !arguments.memory);
            indexes.push(shared.unwrap_or(groups.len()));
            let group = match side {
                _ if shared.is_some() => continue,
                Side::Convoy(mode) => {
                    let config = workload.own_config(mode, data_shards).to_string();
                    let command = || {
                        let mut command = worker.command();
                        command
                            .args(["bench-train", "--config", &config])
                            // Only with it cuBLAS computes the same bits each time.
                            .env("CUBLAS_WORKSPACE_CONFIG", ":4096:8");
                        command
                    };
                    Group::start(spawner, "convoy", workers, command).await?
                }
                Side::Pytorch => {
                    let python = python.context("a contender without Python")?;
                    let config = workload.torch_config().to_string();
                    let command = || {
                        let mut command = python.command(SCRIPT);
                        command.args(["--config", &config]);
                        command
                    };
                    Group::start(spawner, "pytorch", workers, command).await?
                }
            };
            groups.push((side, group));
        }
        Ok(Self { groups, indexes })
    }

    pub(super) async fn turn(
        &mut self,
        contender: usize,
        turn: &Value,
    ) -> anyhow::Result<Vec<Answer>> {
        let (_, group) = &mut self.groups[self.indexes[contender]];
        group.turn(turn, TURN_LIMIT).await
    }

    pub(super) fn peak_bytes(&self, contender: usize) -> Option<u64> {
        self.groups[self.indexes[contender]].1.peak_bytes()
    }

    pub(super) fn facts(&self) -> Vec<Value> {
        self.groups.iter().map(|(_, group)| group.facts()).collect()
    }

    pub(super) async fn end(self) -> anyhow::Result<()> {
        for (_, group) in self.groups {
            group.end().await?;
        }
        Ok(())
    }
}
