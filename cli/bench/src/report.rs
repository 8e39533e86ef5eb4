//! Setup and output shared by all benchmarks: machine details, the Python for baselines, the
//! `--json` file and table formatting.

use std::path::PathBuf;

use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use convoy_cli::result_file;
use convoy_output::{eprint_line, print_line};
use serde_json::{Value, json};

use crate::arguments::{CommonArguments, FileArguments};
use crate::machine::Machine;
use crate::python::{Python, TORCH_VERSION};

/// The environment of a running benchmark, and where its results go.
pub(crate) struct BenchReport {
    /// None for a benchmark on other machines.
    machine: Option<Machine>,
    python: Option<Python>,
    rounds: u32,
    file: Option<PathBuf>,
}

impl BenchReport {
    /// Inspects the machine, finds Python, and checks that the `--json` file is writable.
    pub(crate) async fn start(arguments: &CommonArguments) -> anyhow::Result<Self> {
        let mut report = Self::without_python(arguments.rounds.get(), &arguments.file)?;
        report.python = Python::find(&arguments.python).await?;
        Ok(report)
    }

    /// Like [`Self::start`], for benchmarks without Python baselines.
    pub(crate) fn without_python(rounds: u32, file: &FileArguments) -> anyhow::Result<Self> {
        let mut report = Self::for_cluster(rounds, file)?;
        let machine = Machine::detect();
        eprint_line(machine.summary());
        report.machine = Some(machine);
        Ok(report)
    }

    /// For benchmarks on other machines: only checks that the `--json` file is writable.
    pub(crate) fn for_cluster(rounds: u32, file: &FileArguments) -> anyhow::Result<Self> {
        let file = file.json.clone();
        if let Some(file) = &file {
            result_file::check("--json", file)?;
        }
        Ok(Self {
            machine: None,
            python: None,
            rounds,
            file,
        })
    }

    /// `None` if Python baselines are disabled.
    pub(crate) fn python(&self) -> Option<&Python> {
        self.python.as_ref()
    }

    /// Writes `results`, machine details and versions to the `--json` file, if one was requested.
    pub(crate) fn write(&self, mut results: Value) -> anyhow::Result<()> {
        let Some(file) = &self.file else {
            return Ok(());
        };
        results["machine"] = json!(self.machine);
        results["rounds"] = json!(self.rounds);
        results["versions"] = json!({
            "convoy": env!("CARGO_PKG_VERSION"),
            "torch": self.python.as_ref().map(|_| TORCH_VERSION),
        });
        result_file::write(file, &results)?;
        print_line(format_args!("all measurements are in {}", file.display()));
        Ok(())
    }
}

pub(crate) fn table_with_headers(headers: &[&str]) -> Table {
    let mut table = Table::new();
    table
        .load_style(UTF8_FULL_CONDENSED)
        .set_header(headers.iter().copied());
    table
}
