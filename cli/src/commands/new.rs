//! `convoy new`: a job spec for a dataset.

mod data_keys;
mod recipe;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use convoy_cli::spec_file::{self, Workload};
use convoy_cli::words::{count, printable};
use convoy_common::spec::{JobSpec, OnBroken, is_remote};
use convoy_common::task::Task;
use convoy_data::{Recognised, image_files};
use convoy_files::Created;
use convoy_network::{NetworkFile, Preparation, Split};
use convoy_output::{answer, notice};

use self::data_keys::DataKeys;
use self::recipe::{Recipe, Sizing};
use super::spec::class_list;
use crate::arguments::NewArguments;
use crate::shards::{Workers, min_shard};
use crate::starting_weights;

/// Fewer leave no test split, or no full batch.
const LEAST_IMAGES: usize = 40;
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
    let mut network = match &arguments.network {
        Some(file) => Some(own_network(file, is_beside)?),
        None => None,
    };
    let data = if is_beside { folder } else { &absolute };
    check_enough_images(folder)?;
    let task = network.as_ref().and_then(|lines| lines.task.as_ref());
    let mut found = spec_file::recognise(data, task, &arguments.reading.choices())?;
    if let Some(lines) = network
        .as_mut()
        .filter(|_| found.images.pixels.has_floats())
    {
        lines.recipe = lines.recipe.for_floats();
    }
    if arguments.skip_broken {
        found.images.on_broken = OnBroken::Skip;
        found.images.labels.skip_missing = true;
    }
    let data = &DataKeys::new(&found.images)?;
    let mut text = spec(&name, data, network.as_ref(), None);
    let (first, workload) = checked(&text, &out)?;
    report(&found, &workload);
    if arguments.network.is_some() {
        starting_weights::check(&first, &workload)?;
    }
    let on_gpus = arguments.gpus;
    let workers = arguments.workers.map(|range| Workers {
        count: range.max,
        on_gpus,
    });
    let min = arguments.workers.and_then(|range| range.min);
    if let Some(workers) = workers {
        let samples = workload.plan.samples();
        check_enough_for(workers, samples)?;
        let sizing = Sizing {
            workers,
            min,
            samples,
        };
        text = spec(&name, data, network.as_ref(), Some(sizing));
        JobSpec::parse(&text, &out.display().to_string())?;
    }
    write_new(&out, &text)?;
    answer(format_args!(
        "{} has {} images; {}",
        out.display(),
        workload.splits(),
        class_list(&workload.class_names)
    ));
    answer(next_steps(&out, &first, workers, min));
    Ok(ExitCode::SUCCESS)
}

/// Of the job and of its spec. Several specs for one folder are several jobs.
fn name_and_file(out: Option<&Path>, folder: &Path) -> (String, PathBuf) {
    let named = out.map(|out| out.with_extension(""));
    let name = name(named.as_deref().unwrap_or(folder));
    let file = out.map_or_else(|| PathBuf::from(format!("{name}.toml")), Path::to_owned);
    (name, file)
}

/// Says how the data were read, and what is in them.
fn report(found: &Recognised, workload: &Workload) {
    let layout = found
        .images
        .layout
        .map(|layout| layout.name())
        .unwrap_or_default();
    answer(format_args!(
        "layout {layout}: {}",
        printable(&found.evidence)
    ));
    let guesses = found
        .notes
        .iter()
        .map(|note| format!("note: {}", printable(note)));
    guesses.chain(workload.notes.clone()).for_each(notice);
}

fn write_new(out: &Path, text: &str) -> anyhow::Result<()> {
    match convoy_files::create_new(out, |writer| writer.write_all(text.as_bytes()))? {
        Created::New => Ok(()),
        Created::AlreadyThere => bail!(
            "{} exists already: name another file with --out",
            out.display()
        ),
    }
}

fn check_enough_for(Workers { count, on_gpus }: Workers, samples: u64) -> anyhow::Result<()> {
    let min = min_shard(on_gpus);
    let most = (samples / u64::from(min)).max(1);
    anyhow::ensure!(
        u64::from(count) <= most,
        "{samples} training images are too few for {count} workers, which need {min} each: use --workers {most} or fewer"
    );
    Ok(())
}

/// Those in archives and of manifests are counted when they are opened.
fn check_enough_images(folder: &Path) -> anyhow::Result<()> {
    let has_archives = |entries: std::fs::ReadDir| {
        let mut names = entries.flatten().map(|entry| entry.path());
        names.any(|name| {
            name.extension()
                .is_some_and(|own| ["zip", "tar", "parquet"].iter().any(|one| own == *one))
        })
    };
    let images = match folder
        .read_dir()
        .is_ok_and(|entries| !has_archives(entries))
    {
        true => image_files(folder)?.len(),
        false => 0,
    };
    anyhow::ensure!(
        images == 0 || images >= LEAST_IMAGES,
        "{} holds {}: {LEAST_IMAGES} are the least to learn from and to test with",
        folder.display(),
        count(images as u64, "image")
    );
    Ok(())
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
    let folder = convoy_common::redaction::redacted_path(folder);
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

/// What a spec says of its network.
struct Lines {
    /// In `[model]`.
    model: String,
    /// In `[data]`.
    data: String,
    recipe: Recipe,
    task: Option<Task>,
}

fn own_network(file: &Path, is_beside: bool) -> anyhow::Result<Lines> {
    let network = NetworkFile::open(file)?.network;
    let path = match is_beside {
        true => file.to_path_buf(),
        false => std::path::absolute(file)?,
    };
    let model = format!("file = {}", quoted(&path)?);
    if network.task.is_some() {
        return Ok(Lines {
            model,
            data: String::new(),
            recipe: Recipe::Task,
            task: network.task,
        });
    }
    let [channels, height, width] = network.images;
    anyhow::ensure!(
        height == width,
        "{} takes images of {height}x{width}, and folders of images give squares: export it with another --size",
        file.display()
    );
    let Preparation {
        resize,
        interpolation,
        mean,
        std,
    } = network.preparation.clone();
    let mut data = format!("\nimage_size = {height}");
    let mut say = |key: &str, value: String| data += &format!("\n{key} = {value}");
    if let Some(resize) = resize {
        say("resize", resize.to_string());
    }
    if let Some(interpolation) = interpolation {
        say("interpolation", serde_json::to_string(&interpolation)?);
    }
    if !mean.is_empty() {
        say("mean", format!("{mean:?}"));
        say("std", format!("{std:?}"));
    } else if channels == 1 {
        // One value each makes images grey: those of ImageNet.
        say("mean", "[0.449]".to_owned());
        say("std", "[0.226]".to_owned());
    }
    // One that learnt nothing has nothing to keep.
    let has_head = |graph| Split::of(&network, graph).is_some();
    let can_freeze =
        network.is_trained && has_head(&network.evaluation) && has_head(&network.training);
    let model = model + if can_freeze { FREEZE } else { "" };
    Ok(Lines {
        model,
        data,
        recipe: if can_freeze {
            Recipe::LastLayer
        } else {
            Recipe::Classifier
        },
        task: Some(Task::classifier(network.images, 0)),
    })
}

pub(super) fn quoted(path: &Path) -> anyhow::Result<String> {
    let text = path.to_str();
    let text = text.with_context(|| format!("{} is no UTF-8: rename it", path.display()))?;
    // JSON's strings are TOML's too.
    Ok(serde_json::to_string(text)?)
}

const FREEZE: &str = "
freeze = \"backbone\"                   # trains the last layer only: quick without a GPU";

fn spec(name: &str, keys: &DataKeys, network: Option<&Lines>, sized_for: Option<Sizing>) -> String {
    let DataKeys { lines, tables } = keys;
    let usual = Lines {
        model: format!(
            "name = \"resnet18\"\ninit = \"hf://timm/resnet18.a1_in1k\"   # pretrained on ImageNet{FREEZE}"
        ),
        data: String::new(),
        recipe: Recipe::LastLayer,
        task: None,
    };
    let Lines {
        model,
        data,
        recipe,
        ..
    } = network.unwrap_or(&usual);
    let (augment, training) = (recipe.augment(), recipe.training(sized_for));
    format!(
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
    )
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::{Freeze, ImagesSpec};

    use super::*;

    fn keys(folder: &Path) -> DataKeys {
        DataKeys::new(&ImagesSpec::new(folder.into(), None)).unwrap()
    }

    #[test]
    fn a_network_of_ones_own_is_named_with_its_images_and_keeps_no_random_weights() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("net.graph");
        let mut description = convoy_network::example::description([3, 96, 96], 4);
        for is_trained in [false, true] {
            description["is_trained"] = is_trained.into();
            let text = description.to_string();
            convoy_network::example::write_described(&file, &text, 3, 4).unwrap();
            let lines = own_network(&file, false).unwrap();
            let text = spec("x", &keys(folder.path()), Some(&lines), None);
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
            let text = spec(&name, &keys(Path::new(folder)), None, None);
            let mut read = JobSpec::parse(&text, "job.toml").unwrap();
            read.resolve_paths(Path::new("/elsewhere"));
            assert!(text.contains("test_share"), "{text}");
        }
    }
}
