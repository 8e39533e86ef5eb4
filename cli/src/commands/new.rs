//! `convoy new`: a job spec for a dataset.

mod data_keys;
mod network;
mod recipe;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use convoy_cli::formatting::{count, printable};
use convoy_cli::spec_file::{self, Workload};
use convoy_common::redaction::redacted_path;
use convoy_common::spec::{ImagesSpec, JobSpec, MasksSpec, OnBroken, TaskName, is_remote};
use convoy_data::{RecognisedDataset, TaskStats, image_files};
use convoy_files::CreateOutcome;
use convoy_output::{eprint_line, print_line};

use self::data_keys::DataKeys;
use self::network::Lines;
use self::recipe::Sizing;
use super::spec::class_list;
use crate::arguments::NewArguments;
use crate::shards::{Load, Workers, min_shard};
use crate::starting_weights;

/// Fewer leave no test split, or no full batch.
const LEAST_IMAGES: usize = 40;
/// A repository may show a picture at its top, and have its shards in `config/train`.
const ARCHIVE_DEPTH: u32 = 2;
/// For recipes that must be sized, where `--workers` is not given.
const DEFAULT_WORKERS: u32 = 2;
/// Longer names of folders are cut.
const MOST_NAME_BYTES: usize = 40;

/// Finds the images, writes the spec if they can be trained on, and says what comes next.
pub(crate) fn new(arguments: &NewArguments) -> anyhow::Result<ExitCode> {
    let folder = &arguments.folder;
    // Also of a pattern, or an address, which is one already.
    let absolute = match is_remote(folder) {
        true => folder.clone(),
        false => std::path::absolute(folder)?,
    };
    let (name, out) = name_and_file(arguments.out.as_deref(), &absolute);
    // Relative paths of a spec start from its folder.
    let is_beside = out
        .parent()
        .is_some_and(|parent| parent.as_os_str().is_empty());
    let exported = |file| Lines::exported(file, is_beside, arguments.all_layers);
    let exported = arguments.network.as_deref().map(exported).transpose()?;
    let data = if is_beside { folder } else { &absolute };
    check_enough_images(folder)?;
    let (mut found, network) = match exported {
        Some(lines) => (
            spec_file::recognise(data, lines.task.as_ref(), &arguments.reading.choices())?,
            lines,
        ),
        None => built_in(data, arguments)?,
    };
    if arguments.skip_broken {
        found.images.on_broken = OnBroken::Skip;
        found.images.labels.skip_missing = true;
    }
    let mut text = spec(&name, &found.images, &network, None)?;
    let (first, workload) = checked(&text, &out).inspect_err(|_| print_guesses(&found))?;
    report(&found, &workload);
    if arguments.network.is_some() {
        starting_weights::check(&first, &workload)?;
    }
    let on_gpus = arguments.gpus;
    let wanted = arguments.workers.map(|range| range.max);
    let wanted = wanted.or(network.recipe.needs_sizing().then_some(DEFAULT_WORKERS));
    let workers = wanted.map(|count| Workers { count, on_gpus });
    let min = arguments.workers.and_then(|range| range.min);
    if let Some(workers) = workers {
        let samples = workload.plan.samples();
        check_enough_for(workers, samples, network.recipe.load())?;
        let sizing = Sizing {
            workers,
            min,
            samples,
        };
        text = spec(&name, &found.images, &network, Some(sizing))?;
        JobSpec::parse(&text, &out.display().to_string())?;
    }
    write_new(&out, &text)?;
    print_line(format_args!(
        "{} has {} images; {}",
        out.display(),
        workload.describe_splits(),
        class_list(&workload.class_names)
    ));
    if let Err(error) = starting_weights::prefetch(&first) {
        eprint_line(format_args!(
            "warning: model.init is not downloaded yet: {error}"
        ));
    }
    print_line(next_steps(&out, &first, workers, min));
    Ok(ExitCode::SUCCESS)
}

pub(super) fn print_guesses(found: &RecognisedDataset) {
    for note in &found.notes {
        eprint_line(format_args!("note: {}", printable(note)));
    }
}

/// How the data are read, and the built-in network for their labels.
fn built_in(data: &Path, arguments: &NewArguments) -> anyhow::Result<(RecognisedDataset, Lines)> {
    let NewArguments {
        task,
        ignore_index,
        gpus,
        ..
    } = *arguments;
    let choices = arguments.reading.choices();
    let read =
        spec_file::with_files(|files| files.recognise_task(data, task, ignore_index, &choices));
    let (mut found, task) = match task {
        Some(name) => read.with_context(|| format!("the data can't be read for --task {name}; without that flag, their labels choose the task"))?,
        None => read?,
    };
    let name = task.as_ref().map(|found| found.task).unwrap_or_default();
    ensure!(
        ignore_index.is_none() || name == TaskName::Segmentation,
        "--ignore-index is for masks, and the task is {name}: leave it out"
    );
    let Some(task) = task else {
        return Ok((found, Lines::classifier(arguments.all_layers)));
    };
    check_enough_classes(&task, &found.images.masks, ignore_index)?;
    let images = &found.images;
    let lines = Lines::built_in(&task, arguments.all_layers, gpus)?;
    let has_numbers =
        task.has_mask_files && images.masks.palette.is_empty() && images.masks.threshold.is_none();
    ensure!(
        ignore_index.is_none() || has_numbers,
        "--ignore-index is for mask files of indexes or grey levels, which these are not: leave it out; data.masks.ignore of the spec names unlabelled colours"
    );
    let has_plain_masks = task.has_mask_files && *images.masks == MasksSpec::default();
    if has_plain_masks
        && task.classes > 2
        && ignore_index.is_none()
        && images.labels.class_names.is_none()
    {
        let last = task.classes - 1;
        found.notes.push(format!(
            "the values 0 to {last} of the masks are taken to be classes; if one marks unlabelled pixels, add it as in --ignore-index {last}"
        ));
    }
    found.evidence += &format!("; task {name}");
    Ok((found, lines))
}

fn check_enough_classes(
    data: &TaskStats,
    masks: &MasksSpec,
    ignore_index: Option<u16>,
) -> anyhow::Result<()> {
    let TaskStats { task, classes, .. } = *data;
    let fewest = if task == TaskName::Segmentation { 2 } else { 1 };
    // Grey levels are no indexes, and the ignored one is not among them.
    let is_class = |value: u16| u32::from(value) < classes && masks.levels.is_empty();
    let left = classes - u32::from(ignore_index.is_some_and(is_class));
    let cure = match ignore_index {
        Some(_) => "leave --ignore-index out, since the background is a class too",
        None => "label more of them, or name another --task",
    };
    ensure!(
        left >= fewest,
        "{task} needs {fewest} or more classes, and the training images have {left}: {cure}"
    );
    Ok(())
}

/// Of the job and of its spec. Several specs for one folder are several jobs.
fn name_and_file(out: Option<&Path>, folder: &Path) -> (String, PathBuf) {
    let named = out.map(|out| out.with_extension(""));
    let name = name(named.as_deref().unwrap_or(folder));
    let file = out.map_or_else(|| PathBuf::from(format!("{name}.toml")), Path::to_owned);
    (name, file)
}

/// Says how the data were read, and what is in them.
fn report(found: &RecognisedDataset, workload: &Workload) {
    let layout = found
        .images
        .layout
        .map(|layout| layout.name())
        .unwrap_or_default();
    print_line(format_args!(
        "layout {layout}: {}",
        printable(&found.evidence)
    ));
    print_guesses(found);
    workload.notes.iter().for_each(eprint_line);
}

fn write_new(out: &Path, text: &str) -> anyhow::Result<()> {
    match convoy_files::create_new(out, |writer| writer.write_all(text.as_bytes()))? {
        CreateOutcome::New => Ok(()),
        CreateOutcome::AlreadyExists => bail!(
            "{} exists already: name another file with --out",
            out.display()
        ),
    }
}

fn check_enough_for(
    Workers { count, on_gpus }: Workers,
    samples: u64,
    load: Load,
) -> anyhow::Result<()> {
    let min = min_shard(on_gpus, load);
    let most = (samples / u64::from(min)).max(1);
    ensure!(
        u64::from(count) <= most,
        "{samples} training images are too few for {count} workers, which need {min} each: use --workers {most} or fewer"
    );
    Ok(())
}

/// Those in archives and of manifests are counted when they are opened.
fn check_enough_images(folder: &Path) -> anyhow::Result<()> {
    let images = match folder.is_dir() && !has_archives(folder, ARCHIVE_DEPTH) {
        true => image_files(folder)?.len(),
        false => 0,
    };
    ensure!(
        images == 0 || images >= LEAST_IMAGES,
        "{} holds {}: {LEAST_IMAGES} are the least to learn from and to test with",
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

fn checked(text: &str, out: &Path) -> anyhow::Result<(JobSpec, Workload)> {
    let mut spec = JobSpec::parse(text, &out.display().to_string())?;
    spec.resolve_paths(&std::env::current_dir()?);
    let workload = spec_file::check_data(&spec, true)?;
    Ok((spec, workload))
}

fn next_steps(out: &Path, spec: &JobSpec, workers: Option<Workers>, min: Option<u32>) -> String {
    let out = out.display();
    let Some(workers) = workers else {
        let shards = spec.data_shards();
        let images = spec.training.global_batch / shards;
        return format!(
            "it has {shards} data shards of {images} images, for up to {shards} workers; `convoy new --workers N [--gpus]` writes larger ones, which are faster\n\
             next: convoy run {out} --workers 2"
        );
    };
    let on_cluster = min.map_or_else(String::new, |min| {
        format!(
            "\non a cluster: convoy submit {out} --workers {min}:{}",
            workers.count
        )
    });
    format!(
        "it has {}, so the job can never have more than {}\nnext: convoy run {out} --workers {}{}{on_cluster}",
        count(workers.count.into(), "data shard"),
        count(workers.count.into(), "worker"),
        workers.count,
        if workers.on_gpus { " --gpus" } else { "" }
    )
}

/// The name of the folder, as a job may have it.
fn name(folder: &Path) -> String {
    let folder = redacted_path(folder);
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    let plain = |symbol: char| {
        if symbol.is_ascii_alphanumeric() {
            symbol
        } else {
            '-'
        }
    };
    let name: String = name.chars().take(MOST_NAME_BYTES).map(plain).collect();
    match name.trim_matches('-') {
        "" => "images".to_owned(),
        name => name.to_lowercase(),
    }
}

pub(super) fn quoted(path: &Path) -> anyhow::Result<String> {
    let text = path.to_str();
    let text = text.with_context(|| format!("{} is no UTF-8: rename it", path.display()))?;
    // JSON's strings are TOML's too.
    Ok(serde_json::to_string(text)?)
}

fn spec(
    name: &str,
    images: &ImagesSpec,
    network: &Lines,
    sized_for: Option<Sizing>,
) -> anyhow::Result<String> {
    let DataKeys { lines, tables } = DataKeys::new(images)?;
    let Lines {
        model,
        data,
        recipe,
        ..
    } = network;
    let (augment, training) = (
        recipe.augment(images.pixels.has_floats()),
        recipe.training(sized_for),
    );
    Ok(format!(
        r#"name = "{name}"

[model]
{model}

[data]
format = "images"{lines}{data}
{augment}
{tables}
{training}
[checkpoints]
folder = "checkpoints"
keep_best = 1   # the best epoch stays, beside the newest ones
"#
    ))
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::Freeze;

    use super::*;

    fn spec_for(name: &str, folder: &Path, network: &Lines) -> String {
        spec(name, &ImagesSpec::new(folder.into(), None), network, None).unwrap()
    }

    #[test]
    fn a_network_of_ones_own_is_named_with_its_images_and_keeps_no_random_weights() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("net.graph");
        let mut description = convoy_network::example::description([3, 96, 96], 4);
        for is_trained in [false, true] {
            description["is_trained"] = is_trained.into();
            let text = description.to_string();
            convoy_network::example::write_with_description(&file, &text, 3, 4).unwrap();
            let lines = Lines::exported(&file, false, false).unwrap();
            let text = spec_for("x", folder.path(), &lines);
            let model = JobSpec::parse(&text, "x.toml").unwrap().model;
            assert_eq!(model.file.as_deref(), Some(file.as_path()));
            assert_eq!(model.freeze == Freeze::Backbone, is_trained, "{text}");
            assert!(text.contains("image_size = 96"), "{text}");
        }
    }

    #[test]
    fn any_folder_gives_a_spec_that_can_be_read() {
        for (folder, expected) in [
            ("/data/Flowers 2026", "flowers-2026"),
            ("/", "images"),
            ("https://example.com/a.tar?sig=se/cret", "a-tar"),
            ("/data/\"x\" \\ y", "x----y"),
            ("/data/\u{82b1}", "images"),
        ] {
            let name = name(Path::new(folder));
            assert_eq!(name, expected);
            let text = spec_for(&name, Path::new(folder), &Lines::classifier(false));
            let mut read = JobSpec::parse(&text, "job.toml").unwrap();
            read.resolve_paths(Path::new("/elsewhere"));
            assert!(text.contains("test_share"), "{text}");
        }
    }
}
