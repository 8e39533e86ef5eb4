//! `convoy new`: detects the layout of a dataset and generates a job spec for it, or for a
//! script.

mod checkpoints;
mod chosen_keys;
mod data_keys;
mod network;
mod packages;
mod parameters;
mod recipe;
mod script;
mod streaming;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, anyhow, ensure};
use convoy_cli::formatting::{count, printable};
use convoy_cli::settings::edited_text;
use convoy_cli::spec_file::{self, Workload};
use convoy_cli::starting_weights;
use convoy_common::redaction::redacted_path;
use convoy_common::spec::{ImagesSpec, JobSpec, MasksSpec, OnBroken, TaskName, is_remote};
use convoy_data::{Files, image_files};
use convoy_datasets::{RecognisedDataset, TaskStats};
use convoy_files::CreateOutcome;
use convoy_output::{eprint_line, print_line};

use self::data_keys::DataKeys;
use self::network::NetworkTemplate;
use self::recipe::Sizing;
use super::spec::found_classes;
use crate::arguments::NewArguments;
use crate::shards::{SampleCost, TargetWorkers, loss_note, min_shard};

/// With fewer images, the test split would be empty or the training split would not fill a batch.
const MIN_IMAGES: usize = 40;
/// How deep to search for archives. A dataset repository may have a preview image at its root and
/// its shards in `config/train`.
const ARCHIVE_DEPTH: u32 = 2;
/// Used when the recipe needs a worker count and `--workers` is not given.
const DEFAULT_WORKERS: u32 = 2;
/// Job names derived from longer folder names are truncated.
const MAX_NAME_BYTES: usize = 40;

/// Finds the images, writes the spec if they can be trained on, and prints the next steps.
pub(crate) fn new(arguments: &NewArguments) -> anyhow::Result<ExitCode> {
    if script::is_script(arguments)? {
        return script::new(arguments);
    }
    let folder = &arguments.folder;
    let (name, out) = job_name_and_spec_path(arguments.out.as_deref(), &absolute(folder)?);
    let exported = |file| NetworkTemplate::exported(file, is_in_cwd(&out), arguments.all_layers);
    let exported = arguments.network.as_deref().map(exported).transpose()?;
    check_enough_images(folder)?;
    let data = path_in_spec(folder, &out)?;
    let source = streaming::choose_source(&data, arguments)?;
    let (mut dataset, network) = detect_layout(&source, &data, exported, arguments)?;
    // The batch size and epochs depend on the sample count, so open the data with a draft spec.
    let text = render_spec(&name, &dataset.images, &network, None)?;
    let (draft, workload) =
        parse_and_check(&text, &out).inspect_err(|_| print_guesses(&dataset))?;
    print_dataset_summary(&dataset, &workload);
    if arguments.network.is_some() {
        starting_weights::check(&draft, &workload)?; // Fails if the network doesn't fit the data.
    }
    dataset.images.lazy_index = workload.needs_lazy_index;
    let on_gpus = arguments.gpus;
    let worker_count = arguments.workers.map(|range| range.max);
    let worker_count = worker_count.or(network.recipe.needs_sizing().then_some(DEFAULT_WORKERS));
    let workers = worker_count.map(|count| TargetWorkers { count, on_gpus });
    let min = arguments.workers.and_then(|range| range.min);
    let samples = workload.train_samples;
    if let Some(workers) = workers {
        check_enough_samples(workers, samples, network.recipe.sample_cost())?;
    }
    let sizing = workers.map(|workers| Sizing {
        workers,
        min,
        samples,
    });
    let text = render_spec(&name, &dataset.images, &network, sizing)?;
    let text = edited_text(&text, &arguments.spares.added_to(&[]))?;
    let spec = JobSpec::parse(&text, &out.display().to_string())?;
    write_new(&out, &text)?;
    print_line(format_args!(
        "wrote {}: {} images; {}",
        out.display(),
        workload.describe_splits(),
        found_classes(&workload)
    ));
    if let Err(error) = starting_weights::prefetch(&spec) {
        eprint_line(format_args!(
            "warning: could not download the initial weights (model.init): {error}"
        ));
    }
    print_line(next_steps(&out, &spec, workers, arguments));
    Ok(ExitCode::SUCCESS)
}

/// `path` may also be a pattern or a URL; a URL is already absolute.
fn absolute(path: &Path) -> std::io::Result<PathBuf> {
    match is_remote(path) {
        true => Ok(path.to_owned()),
        false => std::path::absolute(path),
    }
}

fn is_in_cwd(file: &Path) -> bool {
    file.parent() == Some(Path::new(""))
}

/// Returns `path` as the spec file `out` must write it: relative paths start at its own folder.
fn path_in_spec(path: &Path, out: &Path) -> std::io::Result<PathBuf> {
    match is_in_cwd(out) {
        true => Ok(path.to_owned()),
        false => absolute(path),
    }
}

/// Detects the layout of `data`, as read through `source`. Without `exported`, picks a network.
fn detect_layout(
    source: &Files,
    data: &Path,
    exported: Option<NetworkTemplate>,
    arguments: &NewArguments,
) -> anyhow::Result<(RecognisedDataset, NetworkTemplate)> {
    let choices = arguments.reading.choices();
    let (mut dataset, network) = match exported {
        Some(network) => (
            spec_file::recognise(source, data, network.task.as_ref(), &choices)?,
            network,
        ),
        None => detect_built_in_task(source, data, arguments)?,
    };
    if arguments.skip_broken {
        dataset.images.on_broken = OnBroken::Skip;
        dataset.images.labels.skip_missing = true;
    }
    Ok((dataset, network))
}

pub(super) fn print_guesses(dataset: &RecognisedDataset) {
    for note in &dataset.notes {
        eprint_line(format_args!("note: {}", printable(note)));
    }
}

/// Detects the layout and task, and picks its built-in network. Classification has no `stats`.
fn detect_built_in_task(
    source: &Files,
    data: &Path,
    arguments: &NewArguments,
) -> anyhow::Result<(RecognisedDataset, NetworkTemplate)> {
    let NewArguments {
        task,
        ignore_index,
        gpus,
        ..
    } = *arguments;
    let choices = arguments.reading.choices();
    let result = spec_file::with_files(source, |files| {
        convoy_datasets::recognise_task(files, data, task, ignore_index, &choices)
    });
    let (mut dataset, stats) = match task {
        Some(name) => result.with_context(|| format!("the data can't be read for --task {name}; omit the flag to detect the task from the labels"))?,
        None => result?,
    };
    let name = stats.as_ref().map(|stats| stats.task).unwrap_or_default();
    ensure!(
        ignore_index.is_none() || name == TaskName::Segmentation,
        "--ignore-index is for segmentation masks, but the task is {name}: remove the flag"
    );
    let Some(stats) = stats else {
        return Ok((dataset, NetworkTemplate::classifier(arguments.all_layers)));
    };
    check_enough_classes(&stats, &dataset.images.masks, ignore_index)?;
    let images = &dataset.images;
    let network_template = NetworkTemplate::built_in(&stats, arguments.all_layers, gpus)?;
    let has_numeric_masks =
        stats.has_mask_files && images.masks.palette.is_empty() && images.masks.threshold.is_none();
    ensure!(
        ignore_index.is_none() || has_numeric_masks,
        "--ignore-index only applies to masks of class indexes or grey levels: remove the flag, and list unlabelled colours in data.masks.ignore in the spec"
    );
    let has_plain_masks = stats.has_mask_files && *images.masks == MasksSpec::default();
    if has_plain_masks
        && stats.classes > 2
        && ignore_index.is_none()
        && images.labels.class_names.is_none()
    {
        let last = stats.classes - 1;
        dataset.notes.push(format!(
            "the mask values 0 to {last} are read as classes; if one of them marks unlabelled pixels, exclude it with a flag such as --ignore-index {last}"
        ));
    }
    dataset.evidence += &format!("; task: {name}");
    Ok((dataset, network_template))
}

fn check_enough_classes(
    data: &TaskStats,
    masks: &MasksSpec,
    ignore_index: Option<u16>,
) -> anyhow::Result<()> {
    let TaskStats { task, classes, .. } = *data;
    let min_classes = if task == TaskName::Segmentation { 2 } else { 1 };
    // The ignored value reduces the number of classes only if the masks hold class indexes. A list
    // of grey levels already excludes it.
    let is_class = |value: u16| u32::from(value) < classes && masks.levels.is_empty();
    let usable_classes = classes - u32::from(ignore_index.is_some_and(is_class));
    let hint = match ignore_index {
        Some(_) => "remove --ignore-index, since the background is a class too",
        None => "label more classes, or choose another --task",
    };
    ensure!(
        usable_classes >= min_classes,
        "{task} needs {min_classes} or more classes, but the training images have {usable_classes}: {hint}"
    );
    Ok(())
}

/// The job is named after `out` if given, so that several specs for one folder get distinct names.
fn job_name_and_spec_path(out: Option<&Path>, folder: &Path) -> (String, PathBuf) {
    let stem = out.map(|out| out.with_extension(""));
    let name = job_name(stem.as_deref().unwrap_or(folder));
    let file = out.map_or_else(|| PathBuf::from(format!("{name}.toml")), Path::to_owned);
    (name, file)
}

fn print_dataset_summary(dataset: &RecognisedDataset, workload: &Workload) {
    let layout = dataset
        .images
        .layout
        .map(|layout| layout.name())
        .unwrap_or_default();
    print_line(format_args!(
        "layout {layout}: {}",
        printable(&dataset.evidence)
    ));
    print_guesses(dataset);
    let classes = streaming::classes_note(workload);
    workload.notes.iter().chain(&classes).for_each(eprint_line);
}

fn write_new(out: &Path, text: &str) -> anyhow::Result<()> {
    match convoy_files::create_new(out, |writer| writer.write_all(text.as_bytes()))? {
        CreateOutcome::New => Ok(()),
        CreateOutcome::AlreadyExists => Err(exists_error(out)),
    }
}

fn exists_error(out: &Path) -> anyhow::Error {
    let out = out.display();
    anyhow!("{out} already exists: choose another file with --out")
}

fn check_enough_samples(
    TargetWorkers { count, on_gpus }: TargetWorkers,
    samples: u64,
    cost: SampleCost,
) -> anyhow::Result<()> {
    let min = min_shard(on_gpus, cost);
    let max_workers = (samples / u64::from(min)).max(1);
    ensure!(
        u64::from(count) <= max_workers,
        "{samples} training images are too few for {count} workers, which need at least {min} images each; use --workers {max_workers} or fewer"
    );
    Ok(())
}

/// Counts only loose image files. Archives and manifests are counted when they are opened.
fn check_enough_images(folder: &Path) -> anyhow::Result<()> {
    let images = match folder.is_dir() && !has_archives(folder, ARCHIVE_DEPTH) {
        true => image_files(folder)?.len(),
        false => 0, // Not counted here, which passes the check below.
    };
    ensure!(
        images == 0 || images >= MIN_IMAGES,
        "{} contains only {}: at least {MIN_IMAGES} are needed for training and testing",
        folder.display(),
        count(images as u64, "image")
    );
    Ok(())
}

fn has_archives(folder: &Path, depth: u32) -> bool {
    let mut entries = folder.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| {
        let path = entry.path();
        let extension = path.extension().unwrap_or_default();
        let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
        let is_archive = ["zip", "tar", "parquet"]
            .map(Some)
            .contains(&extension.to_str());
        is_archive || (is_folder && depth > 0 && has_archives(&path, depth - 1))
    })
}

fn parse_and_check(text: &str, out: &Path) -> anyhow::Result<(JobSpec, Workload)> {
    let mut spec = JobSpec::parse(text, &out.display().to_string())?;
    spec.resolve_paths(&std::env::current_dir()?);
    let workload = spec_file::check_data(&spec, true)?;
    Ok((spec, workload))
}

fn next_steps(
    out: &Path,
    spec: &JobSpec,
    workers: Option<TargetWorkers>,
    arguments: &NewArguments,
) -> String {
    let (out, shards) = (out.display(), spec.data_shards());
    let Some(workers) = workers else {
        let images = spec.training.global_batch / shards;
        return format!(
            "max workers: {shards} (data_shards), with {images} images per shard; for larger, \
             faster shards, use `convoy new --workers N [--gpus]`\n\
             next: convoy run {out} --workers 2"
        );
    };
    let python = arguments.python.as_ref();
    let python = python.map_or_else(String::new, |path| format!(" --python {}", path.display()));
    let min = arguments.workers.and_then(|range| range.min);
    let on_cluster = min.map_or_else(String::new, |min| {
        format!(
            "\non a cluster: convoy submit {out} --workers {min}:{}",
            workers.count
        )
    });
    let loss = loss_note(spec, workers.count).map_or_else(String::new, |note| note + "\n");
    format!(
        "max workers: {shards} (data_shards)\n{loss}next: convoy run {out} --workers {}{}{python}{on_cluster}",
        workers.count,
        if workers.on_gpus { " --gpus" } else { "" }
    )
}

/// Turns the folder's name into a valid job name.
fn job_name(folder: &Path) -> String {
    let folder = redacted_path(folder);
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    let sanitize = |character: char| {
        if character.is_ascii_alphanumeric() {
            character
        } else {
            '-'
        }
    };
    let name: String = name.chars().take(MAX_NAME_BYTES).map(sanitize).collect();
    match name.trim_matches('-') {
        "" => "images".to_owned(),
        name => name.to_lowercase(),
    }
}

pub(super) fn quote_path(path: &Path) -> anyhow::Result<String> {
    let text = path.to_str();
    let text = text.with_context(|| format!("{} is not valid UTF-8: rename it", path.display()))?;
    // A JSON string is also a valid TOML string.
    Ok(serde_json::to_string(text)?)
}

fn render_spec(
    name: &str,
    images: &ImagesSpec,
    network: &NetworkTemplate,
    sizing: Option<Sizing>,
) -> anyhow::Result<String> {
    let DataKeys { lines, tables } = DataKeys::new(images)?;
    let NetworkTemplate {
        model,
        data,
        recipe,
        ..
    } = network;
    let (augment, training) = (
        recipe.augment(images.pixels.has_floats()),
        recipe.training(sizing),
    );
    let checkpoints = checkpoints::for_network();
    Ok(format!(
        r#"name = "{name}"

[model]
{model}

[data]
format = "images"{lines}{data}
{augment}
{tables}
{training}
{checkpoints}"#
    ))
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::Freeze;

    use super::*;

    fn spec_for(name: &str, folder: &Path, network: &NetworkTemplate) -> String {
        render_spec(name, &ImagesSpec::new(folder.into(), None), network, None).unwrap()
    }

    #[test]
    fn exported_network_sets_file_and_image_size_and_is_frozen_only_if_trained() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("net.graph");
        let mut description = convoy_network::example::description([3, 96, 96], 4);
        for is_trained in [false, true] {
            description["is_trained"] = is_trained.into();
            let text = description.to_string();
            convoy_network::example::write_with_description(&file, &text, 3, 4).unwrap();
            let network_template = NetworkTemplate::exported(&file, false, false).unwrap();
            let text = spec_for("x", folder.path(), &network_template);
            let model = JobSpec::parse(&text, "x.toml").unwrap().model;
            assert_eq!(model.file.as_deref(), Some(file.as_path()));
            assert_eq!(model.freeze == Freeze::Backbone, is_trained, "{text}");
            assert!(text.contains("image_size = 96"), "{text}");
        }
    }

    #[test]
    fn any_folder_name_gives_a_valid_spec() {
        for (folder, expected) in [
            ("/data/Flowers 2026", "flowers-2026"),
            ("/", "images"),
            ("https://example.com/a.tar?sig=se/cret", "a-tar"),
            ("/data/\"x\" \\ y", "x----y"),
            ("/data/\u{82b1}", "images"),
        ] {
            let name = job_name(Path::new(folder));
            assert_eq!(name, expected);
            let text = spec_for(
                &name,
                Path::new(folder),
                &NetworkTemplate::classifier(false),
            );
            let mut parsed = JobSpec::parse(&text, "job.toml").unwrap();
            parsed.resolve_paths(Path::new("/elsewhere"));
            assert!(text.contains("test_share"), "{text}");
        }
    }
}
