//! `convoy demo`: from an installed package to a trained network.

use std::path::{Path, absolute};
use std::process::ExitCode;

use clap::Parser;
use convoy_cli::worker_program::WorkerProgram;
use convoy_output::eprint_line;
use convoy_setup::{data_folder, dataset};

use crate::arguments::{DemoArguments, RunArguments};

const EXAMPLE: &str = include_str!("../../../deploy/examples/fashion-mnist.toml");
/// Written anew each time, beside the logs and checkpoints of its runs.
const SPEC: &str = ".convoy/fashion-mnist.toml";

/// Fetches what is missing, and runs the example spec.
pub(crate) fn demo(arguments: &DemoArguments) -> anyhow::Result<ExitCode> {
    WorkerProgram::find_with_libtorch()?;
    let data = match &arguments.data {
        Some(folder) => absolute(folder)?,
        None => {
            let folder = data_folder()?.join("fashion-mnist");
            if dataset::is_missing(&folder) {
                eprint_line("downloading Fashion-MNIST (31 MB)");
                dataset::ensure_installed(&folder)?;
            }
            folder
        }
    };
    let (text, file) = (spec(&data)?, Path::new(SPEC));
    convoy_files::ensure_folder(file.parent().unwrap_or(file))?;
    convoy_files::replace(file, |writer| writer.write_all(text.as_bytes()))?;
    let mut words = vec!["run", SPEC, "--workers", "2", "--open"];
    words.extend(arguments.resume.then_some("--resume"));
    eprint_line(format_args!("convoy {}", words.join(" ")));
    crate::run::run(&RunArguments::try_parse_from(words)?)
}

fn spec(data: &Path) -> anyhow::Result<String> {
    let quoted = super::new::quoted(data)?;
    Ok(EXAMPLE
        .replace("deploy/examples/fashion-mnist.toml", SPEC)
        .replace("../../.convoy/", "")
        .replace("../../.data/fashion-mnist", &quoted[1..quoted.len() - 1]))
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::{DataFiles, JobSpec};

    use super::*;

    #[test]
    fn spec_names_the_data_wherever_they_lie() {
        let folder = Path::new("/my \"data\"");
        let spec = JobSpec::parse(&spec(folder).unwrap(), SPEC).unwrap();
        assert!(
            matches!(spec.data.files, DataFiles::Idx(files) if files.test_labels.starts_with(folder))
        );
        assert_eq!(spec.checkpoints.folder, Path::new("checkpoints"));
    }
}
