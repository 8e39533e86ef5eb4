//! `convoy data`: images without a job.

use std::process::ExitCode;

use anyhow::Context;
use convoy_cli::formatting::{count, printable};
use convoy_cli::spec_file;
use convoy_common::spec::{DataLayout, DataSpec, ImagesSpec, OnBroken, PixelsSpec};
use convoy_common::task::Task;
use convoy_data::{Files, ImagesError, PackOptions, Split, pack, spec_lines};
use convoy_output::{eprint_line, print_line};
use indicatif::{ProgressBar, ProgressDrawTarget};

use super::broken_images::BrokenSamples;
use super::new::print_guesses;
use super::spec::class_list;
use crate::arguments::{CheckArguments, PackArguments};

/// Decodes every image, and names those that can't be.
pub(crate) fn check_data(arguments: &CheckArguments) -> anyhow::Result<ExitCode> {
    let (mut images, task) = labelled_or_all(arguments)?;
    let has_test = images.test.is_some();
    if !has_test {
        // Nothing is set apart: the images are looked at once.
        images.test = Some(images.train.clone());
        images.folders[1] = images.folders[0].clone();
        images.labels.test_subset = images.labels.train_subset.clone();
    }
    let data: DataSpec = images.into();
    let (splits, unused) = spec_file::inspect_data(&data, None, task.as_ref(), true)?;
    unused
        .iter()
        .filter(|_| task.is_none())
        .for_each(eprint_line);
    let names = splits.train.class_names().to_vec();
    let splits = Vec::from_iter(
        splits
            .named()
            .filter(|(name, _)| has_test || *name != "test"),
    );
    let images: u64 = splits.iter().map(|(_, split)| split.len() as u64).sum();
    let broken = BrokenSamples::find(&splits, task.clone(), &data.files);
    broken.list(usize::MAX);
    broken.causes(OnBroken::Fail).iter().for_each(eprint_line);
    if task.is_none() {
        print_line(class_list(&names));
    }
    print_line(format_args!(
        "{} can be decoded, {} can't",
        count(images - broken.len() as u64, "image"),
        broken.len()
    ));
    Ok(match broken.len() {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}

/// The images with their classes, or else all images of the folder for a task without targets.
fn labelled_or_all(arguments: &CheckArguments) -> anyhow::Result<(ImagesSpec, Option<Task>)> {
    let folder = &arguments.folder;
    let error = match spec_file::recognise(folder, None, &arguments.reading.choices()) {
        Ok(found) => {
            print_guesses(&found);
            return Ok((found.images, None));
        }
        Err(error) => error,
    };
    let is_unlabelled = matches!(error.downcast_ref(), Some(ImagesError::Unrecognised { .. }));
    if !is_unlabelled || !folder.is_dir() || convoy_data::image_files(folder)?.is_empty() {
        return Err(error);
    }
    eprint_line(
        "note: the images have no one class each, so labels are not checked; `convoy validate` checks those of a spec",
    );
    let mut images = ImagesSpec::new(folder.clone(), None);
    (images.layout, images.folders[0].labels) =
        (Some(DataLayout::PairedFiles), Some(folder.clone()));
    let task = Task {
        images: [3, 32, 32],
        ..Task::default()
    };
    Ok((images, Some(task)))
}

/// Writes shards, and says how to train on them.
pub(crate) fn pack_data(arguments: &PackArguments) -> anyhow::Result<ExitCode> {
    let packing = PackOptions {
        shard_bytes: arguments.shard_mb * 1_000_000,
        longest_side: arguments.longest_side,
    };
    let found = spec_file::recognise(&arguments.folder, None, &arguments.reading.choices())?;
    print_guesses(&found);
    let classifier = Task::classifier([0; 3], 0);
    for warning in Files::default().warnings(&found.images, &classifier, Split::Train) {
        eprint_line(printable(&warning));
    }
    // It draws nothing where there is no terminal.
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    let splits = pack(&found.images, &arguments.out, packing, &|| bar.inc(1));
    bar.finish_and_clear();
    let splits = splits?;
    for split in &splits {
        print_line(format_args!(
            "{}: {} in {}",
            split.name,
            count(split.images(), "image"),
            count(split.shards.len() as u64, "shard")
        ));
        if split.unscaled > 0 {
            eprint_line(format_args!(
                "note: {} not scaled down, because JPEG would lose levels, bands or transparency",
                count(split.unscaled, "image")
            ));
        }
    }
    let out = arguments.out.canonicalize();
    let out = out.with_context(|| format!("cannot find {} again", arguments.out.display()))?;
    print_line("for the job spec:");
    for (key, files) in spec_lines(&out, &splits) {
        print_line(format_args!("{key} = {:?}", files.display().to_string()));
    }
    if *found.images.pixels != PixelsSpec::default() {
        eprint_line(
            "note: these images need [data.pixels] too, as `convoy new` writes it for their folder",
        );
    }
    Ok(ExitCode::SUCCESS)
}
