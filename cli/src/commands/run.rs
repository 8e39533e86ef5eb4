//! `convoy run`: reads the spec and hands it to [`convoy_launch`].

use std::process::ExitCode;

use convoy_cli::spec_file::Workload;
use convoy_common::spec::JobSpec;
use convoy_launch::run::SpecFile;

use crate::arguments::RunArguments;
use crate::job_locator::JobLocator;
use crate::shards::{self, ShardContext, TargetWorkers};

pub(crate) fn run(RunArguments { spec, options }: &RunArguments) -> anyhow::Result<ExitCode> {
    let read_spec = || {
        Ok(SpecFile {
            spec: spec.read(&JobLocator::for_work_dir(&options.work_dir))?,
            folder: spec.folder()?,
        })
    };
    convoy_launch::run::run(options, read_spec, shard_warning)
}

fn shard_warning(spec: &JobSpec, data: &Workload, count: u32, on_gpus: bool) -> Option<String> {
    let workers = TargetWorkers { count, on_gpus };
    shards::warning(spec, ShardContext::from_workload(data), workers)
}
