//! `convoy export`: a trained model as a file for other programs. ONNX and `.pt2` files are written by
//! PyTorch, in the user's Python (`worker/network/exporter/convoy_deploy`).

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};

use anyhow::{Context, ensure};
use convoy_checkpoint::WeightsFile;
use convoy_cli::failure::UsageError;
use convoy_cli::formatting::{printable, size};
use convoy_cli::result_file;
use convoy_cli::settings::spec_text;
use convoy_cli::worker_program::WorkerProgram;
use convoy_common::ids::JobId;
use convoy_common::spec::{DataFiles, JobSpec};
use convoy_common::task::FieldKind;
use convoy_common::trained::TrainedModel;
use convoy_data::ImageReader;
use convoy_network::{BuiltInNetwork, NetworkDescription, NetworkFile};
use convoy_output::{eprint_line, print_line};
use serde_json::{Value, json};

use super::block_on;
use super::model::{exporter_command, missing_python};
use super::predict::predictor::Results;
use crate::arguments::ExportModelArguments;
use crate::checkpoints::ModelFile;
use crate::job_place::{JobPlace, with_run};

const ONNX: &str = "onnx";
const SAFETENSORS: &str = "safetensors";

pub(crate) fn export_model(arguments: &ExportModelArguments) -> anyhow::Result<ExitCode> {
    let (out, ending) = (&arguments.out, ending(arguments)?);
    ensure!(
        arguments.force || !out.exists(),
        "{} exists already: name another file, or overwrite it with --force",
        out.display()
    );
    result_file::check("--out", out)?;
    let model = ModelFile::find(&arguments.model)?;
    let file = WeightsFile::open(model.path())?;
    let folder = tempfile::tempdir().context("there is no room for the exporter")?;
    let (mut written, mut report) = (model.path().to_owned(), String::new());
    if ending == SAFETENSORS {
        check_outputs(&model)?;
    } else {
        written = folder.path().join(format!("model.{ending}"));
        let plan = folder.path().join("plan.json");
        result_file::write(&plan, &self::plan(arguments, &file, &written)?)?;
        eprint_line(format_args!(
            "exporting with PyTorch{}",
            if arguments.int8 {
                ", then calibrating and measuring"
            } else {
                ""
            }
        ));
        let mut command = exporter_command(arguments.python.as_deref(), folder.path())?;
        let ran = command
            .arg("--deploy")
            .arg(plan)
            .stderr(Stdio::inherit())
            .output();
        let ran = ran.with_context(|| missing_python(&command))?;
        // It has said why.
        if !ran.status.success() {
            ensure!(
                ran.status.code().is_some(),
                "Python ended with {}",
                ran.status
            );
            return Ok(ExitCode::FAILURE);
        }
        report = String::from_utf8_lossy(&ran.stdout).into_owned();
    }
    let mut bytes = 0;
    convoy_files::replace(out, |file| {
        bytes = std::io::copy(&mut File::open(&written)?, file)?;
        Ok(())
    })?;
    print_line(format_args!("{}: {}", out.display(), size(bytes)));
    report.lines().for_each(|line| print_line(printable(line)));
    Ok(ExitCode::SUCCESS)
}

/// Refuses a model that diverged, as the Python program does for the other formats.
fn check_outputs(model: &ModelFile) -> anyhow::Result<()> {
    if WorkerProgram::find().map_or(true, |worker| worker.lacks_libtorch()) {
        eprint_line("note: the model's outputs were not checked: that needs `convoy setup`");
        return Ok(());
    }
    Results::compute(model, &["--probe".into()], &[])
        .context("nothing was exported; `convoy checkpoint export` writes the weights unchecked")?;
    Ok(())
}

/// That of `--out` in lower case, if it is a format that the other flags suit.
fn ending(arguments: &ExportModelArguments) -> Result<String, UsageError> {
    let ending = arguments
        .out
        .extension()
        .unwrap_or_default()
        .to_string_lossy()
        .to_lowercase();
    let problem = match ending.as_str() {
        "pt2" | SAFETENSORS if arguments.int8 => "--int8 needs a file that ends in .onnx",
        SAFETENSORS if arguments.nms => "--nms needs a file that ends in .onnx or .pt2",
        ONNX | "pt2" | SAFETENSORS => return Ok(ending),
        _ => "its ending chooses the format: .onnx, .pt2 or .safetensors",
    };
    Err(UsageError(format!(
        "--out {}: {problem}",
        arguments.out.display()
    )))
}

/// All that the Python program is told. It writes `out`, in a temporary folder.
fn plan(arguments: &ExportModelArguments, file: &WeightsFile, out: &Path) -> anyhow::Result<Value> {
    let (model, trained) = (file.path(), file.trained_model()?);
    let network = network(&trained, model)?;
    let task = network.task();
    let has_boxes = task
        .predictions
        .iter()
        .any(|one| matches!(task.kind_of(one), Some(FieldKind::Boxes { .. })));
    if arguments.nms && !has_boxes {
        return Err(
            UsageError("this network predicts no boxes: leave --nms out".to_owned()).into(),
        );
    }
    let data = match (&arguments.data, arguments.int8) {
        (None, true) => Some(data_of_run(
            arguments,
            file,
            &out.with_file_name("job.toml"),
        )?),
        (data, _) => data.clone(),
    };
    let worker = WorkerProgram::find_with_libtorch()?.command();
    let variables = worker
        .get_envs()
        .filter_map(|(name, value)| name.to_str().zip(value?.to_str()));
    Ok(json!({
        "model": model.to_string_lossy(),
        "out": out.to_string_lossy(),
        "network": network.for_deployment(),
        "mean": trained.images.mean,
        "std": trained.images.std,
        "nms": arguments.nms,
        "max_detections": convoy_metrics::MAX_DETECTIONS,
        "metadata": metadata(&trained, &network, file),
        "data": data.as_deref().map(Path::to_string_lossy),
        "worker": [worker.get_program().to_string_lossy(), "predict", "--model", model.to_string_lossy()],
        "environment": BTreeMap::from_iter(variables),
    }))
}

fn network(trained: &TrainedModel, model: &Path) -> anyhow::Result<NetworkDescription> {
    let Some(name) = trained.network else {
        return Ok(NetworkFile::open(model)?.network);
    };
    let spec = trained.model_spec(model);
    let images = match BuiltInNetwork::task(&spec) {
        Some(task) => task.images,
        None => {
            let shape = ImageReader::new(&trained.images)?.shape();
            [shape.channels, shape.height, shape.width]
        }
    };
    Ok(BuiltInNetwork::new(name, &spec, images).network)
}

/// What the file says of itself; `docs/export.md` has the keys.
fn metadata(trained: &TrainedModel, network: &NetworkDescription, file: &WeightsFile) -> Value {
    let ([channels, height, width], images) = (network.images, &trained.images);
    let mut metadata = json!({
        "job": file.metadata("job"),
        "step": file.metadata("step").and_then(|step| step.parse::<u64>().ok()),
        "classes": trained.classes,
        "channels": channels,
        "height": height,
        "width": width,
        "resize": if images.letterbox { "letterbox" } else { "stretch" },
        "interpolation": images.interpolation,
        "pixels": images.pixels,
    });
    if network.task.is_none() {
        (metadata["resize"], metadata["shorter_side"]) =
            ("center_crop".into(), images.resize.into());
    }
    metadata
}

/// Writes the spec of the run that trained the model to `file`.
fn data_of_run(
    arguments: &ExportModelArguments,
    model: &WeightsFile,
    file: &Path,
) -> anyhow::Result<PathBuf> {
    let unknown = || {
        UsageError(
            "--int8 needs the images of the job: name them, or its spec, with --data".to_owned(),
        )
    };
    let spec = spec_of_run(&arguments.model.place, model)?
        .filter(|spec| matches!(spec.data.files, DataFiles::Images(_)))
        .ok_or_else(unknown)?;
    let text = spec_text(&spec)?;
    convoy_files::replace_private(file, |file| file.write_all(text.as_bytes()))?;
    Ok(file.to_owned())
}

/// With absolute paths; none unless a run of this machine trained the model.
pub(super) fn spec_of_run(
    place: &JobPlace,
    model: &WeightsFile,
) -> anyhow::Result<Option<JobSpec>> {
    let job = model
        .metadata("job")
        .and_then(|job| JobId::try_from(job.to_owned()).ok());
    let run = place.runs().zip(job);
    let Some((work_dir, job)) = run.filter(|(work_dir, job)| crate::archive::has(work_dir, job))
    else {
        return Ok(None);
    };
    let digest = model.metadata("weights_sha256");
    block_on(with_run(work_dir, &job, async |found| {
        // Another run may have had the same id.
        let mut checkpoints = convoy_status::Job::from(found.view.clone())
            .checkpoints
            .into_iter();
        let is_its_own = checkpoints.any(|one| Some(one.weights_sha256.as_str()) == digest);
        Ok(found.local_spec().await?.filter(|_| is_its_own))
    }))
}
