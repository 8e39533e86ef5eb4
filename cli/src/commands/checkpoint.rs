//! `convoy checkpoint ls`, `export` and `show`.

use std::path::Path;
use std::process::ExitCode;

use comfy_table::Cell;
use convoy_checkpoint::{ExportReport, MANIFEST_FILE, Manifest, read_manifest, verify};
use convoy_cli::display::list::{Column, list, or_dash};
use convoy_cli::display::table;
use convoy_cli::formatting::{count, grouped, size};
use convoy_cli::result_file;
use convoy_output::{eprint_line, print_line};
use convoy_status::{Checkpoint, Job};
use serde::Serialize;

use super::block_on;
use super::describe::places;
use crate::arguments::{ExportArguments, LsArguments, OutputForm, ShowArguments};
use crate::checkpoints;
use crate::job_place::FoundJob;

const VERIFIED: &str = "every slice is there and has the length and BLAKE3 that the manifest says";

/// A checkpoint, with what its job says about it.
struct Line {
    checkpoint: Checkpoint,
    metrics: Option<String>,
    best: Option<&'static str>,
}

const COLUMNS: [Column<Line>; 7] = [
    Column::always("STEP", |one| Cell::new(grouped(one.checkpoint.step))),
    Column::always("EPOCH", |one| Cell::new(one.checkpoint.epoch)),
    Column::always("SIZE", |one| Cell::new(size(one.checkpoint.bytes))),
    Column::always("TEST METRICS", |one| or_dash(one.metrics.as_ref())),
    Column::always("BEST", |one| or_dash(one.best)),
    Column::always("FINAL", |one| {
        or_dash(one.checkpoint.is_final.then_some("yes"))
    }),
    Column::always("WHERE", |one| Cell::new(places(&one.checkpoint))),
];

/// As the status API has it.
#[derive(Serialize)]
struct Checkpoints {
    checkpoints: Vec<Checkpoint>,
    best_not_kept: Option<String>,
}

/// Lists the checkpoints of a job, the newest last.
pub(crate) fn ls(arguments: &LsArguments) -> anyhow::Result<ExitCode> {
    let view = async |found: &FoundJob| Ok(Job::from(found.view.clone()));
    let job = block_on(arguments.place.with_job(&arguments.job, view))?;
    let best = job.best_not_kept.as_ref().map_or("yes", |_| "of-kept");
    let line = |checkpoint: Checkpoint| {
        let evaluation = job
            .evaluations
            .iter()
            .find(|one| one.step == checkpoint.step);
        Line {
            metrics: evaluation.map(|one| one.test_text(2)),
            best: checkpoint.is_best.then_some(best),
            checkpoint,
        }
    };
    let checkpoints = job.checkpoints;
    match arguments.output {
        OutputForm::Table => {
            let lines = Vec::from_iter(checkpoints.into_iter().map(line));
            print_line(list(&COLUMNS, false, &lines));
        }
        OutputForm::Json => print_line(serde_json::to_string_pretty(&Checkpoints {
            checkpoints,
            best_not_kept: job.best_not_kept.clone(),
        })?),
    }
    super::warn(&job.warnings);
    if let Some(note) = job.best_not_kept {
        eprint_line(format_args!("note: {note}"));
    }
    Ok(ExitCode::SUCCESS)
}

/// Takes the model out of a checkpoint.
pub(crate) fn export(arguments: &ExportArguments) -> anyhow::Result<ExitCode> {
    if let Some(file) = &arguments.json {
        result_file::check("--json", file)?;
    }
    let checkpoint =
        checkpoints::Checkpoint::find(&arguments.checkpoint, arguments.choice, &arguments.place)?;
    let report = checkpoint.export(&arguments.out, arguments.force)?;
    if let Some(file) = &arguments.json {
        result_file::write(file, &report)?;
    }
    print_line(exported(&report));
    warn_about_ending(&arguments.out);
    Ok(ExitCode::SUCCESS)
}

/// For a safetensors file that is named as another format's.
pub(super) fn warn_about_ending(file: &Path) {
    const OTHERS: [&str; 9] = [
        "onnx",
        "pt2",
        "pt",
        "pth",
        "ckpt",
        "torchscript",
        "tflite",
        "engine",
        "h5",
    ];
    let ending = file.extension().unwrap_or_default();
    if OTHERS
        .iter()
        .any(|other| ending.eq_ignore_ascii_case(other))
    {
        eprint_line(format_args!(
            "warning: {} is a safetensors file, whatever its name says; `convoy export` writes .onnx and .pt2 files",
            file.display()
        ));
    }
}

/// What was written, in a sentence.
pub(super) fn exported(report: &ExportReport) -> String {
    format!(
        "{}: {} with {}, {} bytes; job {} after {} ({}), SHA-256 of the weights {}",
        report.file.display(),
        count(report.tensors as u64, "tensor"),
        count(report.elements, "element"),
        grouped(report.bytes),
        report.job,
        count(report.step.0, "step"),
        count(u64::from(report.epoch.0), "epoch"),
        report.weights_sha256
    )
}

/// Shows a checkpoint; what is shown is true only if every hash was.
pub(crate) fn show(arguments: &ShowArguments) -> anyhow::Result<ExitCode> {
    let ShowArguments {
        checkpoint,
        choice,
        place,
    } = arguments;
    if checkpoints::job_named(checkpoint).is_some() {
        let found = checkpoints::Checkpoint::find(checkpoint, *choice, place)?;
        let path = found.stored.folder().join(MANIFEST_FILE);
        print_line(table(&rows(&path, &found.manifest)));
        print_line(VERIFIED);
        return Ok(ExitCode::SUCCESS);
    }
    let path = checkpoints::manifest_in(checkpoint, *choice, place)?;
    let manifest = read_manifest(&path)?;
    print_line(table(&rows(&path, &manifest)));
    verify(path.parent().unwrap_or(Path::new(".")), &manifest)?;
    print_line(VERIFIED);
    Ok(ExitCode::SUCCESS)
}

fn rows(path: &Path, manifest: &Manifest) -> Vec<(&'static str, String)> {
    let kind = if manifest.is_final {
        "the job's last"
    } else {
        "on the way"
    };
    let mut rows = vec![
        ("manifest", path.display().to_string()),
        ("job", manifest.job.to_string()),
        (
            "after",
            format!(
                "{}, {}",
                count(manifest.step.0, "step"),
                count(u64::from(manifest.epoch.0), "epoch")
            ),
        ),
        ("kind", kind.to_owned()),
        (
            "generation",
            format!("{}, attempt {}", manifest.generation, manifest.attempt),
        ),
        ("weights SHA-256", manifest.weights_sha256.to_string()),
    ];
    let slices = manifest.slices.iter();
    rows.extend(slices.map(|slice| {
        (
            "slice",
            format!(
                "{}\n{} bytes, BLAKE3 {}",
                slice.file,
                grouped(slice.bytes),
                slice.blake3
            ),
        )
    }));
    rows
}
