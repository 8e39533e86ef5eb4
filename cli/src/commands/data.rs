//! `convoy data`: images without a job.

use std::process::ExitCode;

use anyhow::Context;
use convoy_cli::words::count;
use convoy_common::spec::{AugmentSpec, DataFiles, DataSpec, ImagesSpec, OnBroken};
use convoy_data::{Packing, Splits, find_splits, pack, spec_lines};
use convoy_output::{answer, notice};
use indicatif::{ProgressBar, ProgressDrawTarget};

use super::broken_images::BrokenSamples;
use super::spec::class_list;
use crate::arguments::{CheckArguments, PackArguments};

/// Decodes every image, and names those that can't be.
pub(crate) fn check_data(arguments: &CheckArguments) -> anyhow::Result<ExitCode> {
    let found = find_splits(&arguments.folder);
    let has_test = found.test.is_some();
    // Nothing is set apart: without a test split the images are looked at once.
    let test = found.test.unwrap_or_else(|| found.train.clone());
    let images = ImagesSpec {
        validation: found.validation,
        ..ImagesSpec::new(found.train, Some(test))
    };
    let spec = DataSpec {
        files: DataFiles::Images(images),
        mean: Vec::new(),
        std: Vec::new(),
        augment: AugmentSpec::default(),
    };
    let Splits {
        train,
        test,
        validation,
    } = convoy_data::open(&spec, None)?;
    let names = train.class_names().to_vec();
    let test = has_test.then_some(test);
    let splits: Vec<_> = [train].into_iter().chain(test).chain(validation).collect();
    let images: u64 = splits.iter().map(|split| split.len() as u64).sum();
    let broken = BrokenSamples::find(&splits);
    broken.list(usize::MAX);
    broken.causes(OnBroken::Fail).iter().for_each(notice);
    answer(class_list(&names));
    answer(format_args!(
        "{} can be decoded, {} can't",
        count(images - broken.len() as u64, "image"),
        broken.len()
    ));
    Ok(match broken.len() {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}

/// Writes shards, and says how to train on them.
pub(crate) fn pack_data(arguments: &PackArguments) -> anyhow::Result<ExitCode> {
    let packing = Packing {
        shard_bytes: arguments.shard_mb * 1_000_000,
        longest_side: arguments.longest_side,
    };
    // It draws nothing where there is no terminal.
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    let splits = pack(&arguments.folder, &arguments.out, packing, &|| bar.inc(1));
    bar.finish_and_clear();
    let splits = splits?;
    for split in &splits {
        answer(format_args!(
            "{}: {} in {}",
            split.name,
            count(split.images(), "image"),
            count(split.shards.len() as u64, "shard")
        ));
    }
    let out = arguments.out.canonicalize();
    let out = out.with_context(|| format!("cannot find {} again", arguments.out.display()))?;
    answer("for the job spec:");
    for (key, files) in spec_lines(&out, &splits) {
        answer(format_args!("{key} = {:?}", files.display().to_string()));
    }
    Ok(ExitCode::SUCCESS)
}
