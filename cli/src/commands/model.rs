//! `convoy model export`: converts a PyTorch network to a file that workers train without Python.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::Context;
use convoy_cli::formatting::printable;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::ModelName;
use convoy_network::{NetworkError, NetworkFile, python_source, write_exporter};
use convoy_output::print_line;
use convoy_process::python::find_tool;

use crate::arguments::NetworkArguments;

/// Runs the Python exporter and keeps its output if workers can read it. For a built-in network,
/// writes its Python source instead.
pub(crate) fn export_network(arguments: &NetworkArguments) -> anyhow::Result<ExitCode> {
    let out = &arguments.out;
    anyhow::ensure!(
        arguments.force || !out.exists(),
        Diagnostic::error(
            Code::FILE_EXISTS,
            format!("{} already exists", out.display())
        )
        .hint("choose another file, or overwrite it with --force")
    );
    let folder = out.parent().filter(|folder| !folder.as_os_str().is_empty());
    if let Some(folder) = folder.filter(|folder| !folder.is_dir()) {
        anyhow::bail!("there is no folder {}", folder.display());
    }
    let mut built_in = ModelName::ALL.into_iter();
    if let Some(name) = built_in.find(|name| name.as_str() == arguments.source) {
        return write_python(name, out);
    }
    let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
    let temp_file = folder.path().join("net.graph");
    if !run_exporter(folder.path(), arguments, &temp_file)? {
        return Ok(ExitCode::FAILURE);
    }
    let file = NetworkFile::open(&temp_file).map_err(|error| match error {
        NetworkError::Unusable { reason, .. } => {
            let mut failure = Diagnostic::from_error(&*reason);
            failure.headline = format!("{} {}", arguments.source, failure.headline);
            anyhow::Error::new(failure)
        }
        error @ (NetworkError::File(_) | NetworkError::WeightsMismatch(_)) => error.into(),
    })?;
    convoy_files::replace(out, |writer| {
        io::copy(&mut File::open(&temp_file)?, writer).map(drop)
    })?;
    let out = out.display();
    print_line(format_args!(
        "{out}: {}; a training step is bit-identical to PyTorch's",
        printable(&file.summary())
    ));
    print_line(format_args!("next: convoy new FOLDER --network {out}"));
    Ok(ExitCode::SUCCESS)
}

/// Returns whether the exporter succeeded. It prints its own errors.
fn run_exporter(exporter: &Path, arguments: &NetworkArguments, out: &Path) -> anyhow::Result<bool> {
    let mut command = exporter_command(arguments.python.as_deref(), exporter)?;
    command.args([&arguments.source, "--out"]).arg(out);
    command.args(["--seed", &arguments.seed.to_string()]);
    let numbers = [
        ("--classes", arguments.classes),
        ("--channels", arguments.channels),
    ];
    for (name, number) in numbers {
        command.args(number.map(|number| format!("{name}={number}")));
    }
    command.args(arguments.size.as_ref().map(|size| format!("--size={size}")));
    if arguments.untrained {
        command.arg("--untrained");
    }
    let status = command
        .status()
        .with_context(|| missing_python_message(&command))?;
    Ok(status.success())
}

/// Writes the exporter into `folder` and returns the command that runs it. `python` defaults to
/// that of the active environment.
pub(super) fn exporter_command(python: Option<&Path>, folder: &Path) -> anyhow::Result<Command> {
    write_exporter(folder).context("cannot write the export script to a temporary folder")?;
    let name = python.unwrap_or(Path::new("python3"));
    // This also finds the Python in the folder of a virtual environment.
    let program = find_tool(name, &[]).unwrap_or_else(|| name.to_path_buf());
    let mut command = Command::new(program);
    command.arg("-B").arg(folder);
    Ok(command)
}

pub(super) fn missing_python_message(command: &Command) -> String {
    format!(
        "cannot start {}: set --python to a Python that has PyTorch",
        command.get_program().display()
    )
}

fn write_python(name: ModelName, out: &Path) -> anyhow::Result<ExitCode> {
    let path = out.display();
    anyhow::ensure!(
        out.extension().is_some_and(|extension| extension == "py"),
        "{name} is built in, so it needs no export. To train it, set model.name = \"{name}\". To \
         modify it, export its Python source with -o {name}.py"
    );
    let text = python_source(name);
    convoy_files::replace(out, |writer| writer.write_all(text.as_bytes()))?;
    let image_flags = match name {
        ModelName::SmallCnn => " --size 28 --channels 1",
        ModelName::Resnet18
        | ModelName::Resnet34
        | ModelName::Resnet50
        | ModelName::Resnet101
        | ModelName::Resnet152 => "",
    };
    print_line(format_args!(
        "wrote the source of {name} to {path}; after editing it, run: convoy model export {path} -o net.graph --classes N{image_flags}"
    ));
    Ok(ExitCode::SUCCESS)
}
