//! `convoy demo`: trains the Fashion-MNIST example on this machine.

use std::path::{Path, absolute};
use std::process::ExitCode;

use clap::Parser;
use convoy_cli::worker_program::WorkerProgram;
use convoy_output::eprint_line;
use convoy_setup::{data_folder, dataset};

use crate::arguments::{DemoArguments, RunArguments};

const EXAMPLE_SPEC: &str = include_str!("../../../deploy/examples/fashion-mnist.toml");
/// Where the demo's spec is written on each run, next to the logs and checkpoints.
const SPEC_PATH: &str = ".convoy/fashion-mnist.toml";

/// Downloads the dataset if necessary, and runs the example spec.
pub(crate) fn demo(arguments: &DemoArguments) -> anyhow::Result<ExitCode> {
    // This only makes sure that libtorch is installed, before the dataset is downloaded.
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
    let (text, file) = (demo_spec(&data)?, Path::new(SPEC_PATH));
    convoy_files::ensure_folder(file.parent().unwrap_or(file))?;
    convoy_files::replace(file, |writer| writer.write_all(text.as_bytes()))?;
    let mut argv = vec!["run", SPEC_PATH, "--workers", "2", "--open"];
    argv.extend(arguments.resume.then_some("--resume"));
    eprint_line(format_args!("convoy {}", argv.join(" ")));
    super::run::run(&mut RunArguments::try_parse_from(argv)?)
}

/// The example spec, with its repository paths replaced by `SPEC_PATH` and `data`.
fn demo_spec(data: &Path) -> anyhow::Result<String> {
    // The example spec already has quotes around its paths, so the quotes of `quoted` are cut off.
    let quoted = super::new::quote_path(data)?;
    Ok(EXAMPLE_SPEC
        .replace("deploy/examples/fashion-mnist.toml", SPEC_PATH)
        .replace("../../.convoy/", "")
        .replace("../../.data/fashion-mnist", &quoted[1..quoted.len() - 1]))
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::{DataFiles, JobSpec};

    use super::*;

    #[test]
    fn spec_points_to_a_data_folder_with_quotes_in_its_name() {
        let folder = Path::new("/my \"data\"");
        let spec = JobSpec::parse(&demo_spec(folder).unwrap(), SPEC_PATH).unwrap();
        assert!(
            matches!(spec.data.unwrap().files, DataFiles::Idx(files) if files.test_labels.starts_with(folder))
        );
        assert_eq!(spec.checkpoints.folder, Path::new("checkpoints"));
    }
}
