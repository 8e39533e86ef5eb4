//! `convoy bench data`: measures image loading, from files to normalised crops, against torchvision
//! and webdataset.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use convoy_common::ids::{EpochIndex, ShardIndex, StepIndex};
use convoy_common::partition::EpochPlan;
use convoy_common::spec::{AugmentSpec, DataFiles, DataSpec, ImagesSpec};
use convoy_data::{Pipeline, SampleOrdering, Transform};
use convoy_datasets::{LayoutChoices, PackOptions, pack, spec_lines};
use convoy_output::{eprint_line, print_line};
use convoy_testbed::scratch_folder::ScratchFolder;
use convoy_testbed::statistics::{Spread, median, rotation};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::arguments::developer::DataArguments;
use crate::python::{self, StderrMode};
use crate::report::{BenchReport, table_with_headers};

const SCRIPT: &str = include_str!("data.py");
/// The release that matches the benchmarked PyTorch version.
pub(super) const TORCHVISION: (&str, &str) = ("torchvision", "0.26.0");
/// The baseline loader for tar archives.
const WEBDATASET: (&str, &str) = ("webdataset", "1.0.2");
const BATCH: u64 = 32;
/// The size of each tar archive. It is small enough that a few hundred images fill several
/// archives, because DataLoader processes split their work by archive.
const ARCHIVE_BYTES: u64 = 2 << 20;
/// Size of packed images; enough for 224-pixel crops.
const LONGEST_SIDE_PX: u32 = 400;

/// An image loader under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Competitor {
    /// Reads the original files.
    Convoy,
    /// Reads tar archives of downscaled images.
    ConvoyPacked,
    /// Decodes with Pillow, as `ImageFolder` does.
    TorchvisionPillow,
    /// Decodes with `decode_jpeg`, torchvision's fastest option.
    TorchvisionTensor,
    /// Decodes with `decode_jpeg`, from the archives that `ConvoyPacked` reads.
    Webdataset,
}

#[derive(Debug, Serialize)]
struct Outcome {
    #[serde(rename = "contender")]
    competitor: Competitor,
    /// One value per round.
    images_per_second: Vec<f64>,
}

/// The result of one epoch; `data.py` prints it as JSON.
#[derive(Deserialize)]
struct EpochTiming {
    images: u64,
    seconds: f64,
}

/// Runs the benchmark, prints a table and writes the JSON report.
pub(super) async fn run(arguments: &DataArguments) -> anyhow::Result<()> {
    let report = BenchReport::start(&arguments.common).await?;
    let mut competitors = vec![Competitor::Convoy, Competitor::ConvoyPacked];
    if let Some(python) = report.python() {
        python.ensure_package(TORCHVISION, "pillow").await?;
        python.ensure_package(WEBDATASET, "numpy").await?;
        competitors.extend([
            Competitor::TorchvisionPillow,
            Competitor::TorchvisionTensor,
            Competitor::Webdataset,
        ]);
    }
    let folder = ScratchFolder::create(&std::env::temp_dir(), "data")?;
    let packed = folder.path().join("packed");
    let pack_options = PackOptions {
        shard_bytes: ARCHIVE_BYTES,
        longest_side: Some(LONGEST_SIDE_PX),
    };
    let recognised = convoy_cli::spec_file::recognise(
        &convoy_data::Files::default(),
        &arguments.images,
        None,
        &LayoutChoices::default(),
    )?;
    let splits = pack(&recognised.images, &packed, pack_options, &|| {})?;
    let archives_by_split = spec_lines(&packed, &splits);
    // `archives` is the path that selects the archives of the first split.
    let (_, archives) = archives_by_split.first().context("there are no images")?;
    let outcome = |competitor| Outcome {
        competitor,
        images_per_second: Vec::new(),
    };
    // Only with Python are there PyTorch competitors, so `run_pytorch` is not called without it.
    let mut outcomes: Vec<Outcome> = competitors.into_iter().map(outcome).collect();
    let run_pytorch = async |loader, images: &Path| {
        run_pytorch_epoch(&report, (loader, images), arguments.threads).await
    };
    for round in 0..arguments.common.rounds.get() {
        for index in rotation(outcomes.len(), round as usize) {
            let competitor = outcomes[index].competitor;
            let timing = match competitor {
                Competitor::Convoy => run_convoy_epoch(&arguments.images, arguments.threads)?,
                Competitor::ConvoyPacked => run_convoy_epoch(archives, arguments.threads)?,
                Competitor::TorchvisionPillow => run_pytorch("pillow", &arguments.images).await?,
                Competitor::TorchvisionTensor => run_pytorch("tensor", &arguments.images).await?,
                Competitor::Webdataset => run_pytorch("webdataset", &packed).await?,
            };
            let rate = timing.images as f64 / timing.seconds;
            outcomes[index].images_per_second.push(rate);
        }
        eprint_line(format_args!("round {} done", round + 1));
    }
    print_line(table(&outcomes));
    report.write(json!({ "benchmark": "data", "threads": arguments.threads, "outcomes": outcomes }))
}

/// Times one epoch of Convoy's training data pipeline.
fn run_convoy_epoch(images: &Path, threads: usize) -> anyhow::Result<EpochTiming> {
    // The standard ImageNet augmentation; the crop covers 8 % to 100 % of the image.
    let augment = AugmentSpec {
        random_resized_crop: Some([0.08, 1.0]),
        flip: true,
        ..AugmentSpec::default()
    };
    let images = ImagesSpec {
        // An explicit test split keeps any training images from being held out.
        test: Some(images.to_path_buf()),
        ..ImagesSpec::new(images.to_path_buf(), None)
    };
    let spec = DataSpec {
        files: DataFiles::Images(images),
        mean: Vec::new(),
        std: Vec::new(),
        augment,
    };
    let train = convoy_data::open(&spec, None)?.train;
    let transform = Transform::training(train.shape(), &[], &[], &spec.augment, 1)?;
    let plan = EpochPlan::new(train.len() as u64, BATCH, 1)?;
    let epoch = EpochIndex(0)..EpochIndex(1);
    let requests = convoy_data::training_requests(&plan, epoch, &[ShardIndex(0)], StepIndex(0));
    let start = Instant::now();
    let ordering = SampleOrdering::Shuffled { seed: 1 };
    let pipeline = Pipeline::start(train, transform, ordering, requests, threads, 2 * threads)?;
    let mut count = 0;
    while let Some(batch) = pipeline.next() {
        let batch = batch?;
        count += batch.len() as u64;
        pipeline.recycle(batch);
    }
    Ok(EpochTiming {
        images: count,
        seconds: start.elapsed().as_secs_f64(),
    })
}

async fn run_pytorch_epoch(
    report: &BenchReport,
    (loader, images): (&str, &Path),
    threads: usize,
) -> anyhow::Result<EpochTiming> {
    let python = report
        .python()
        .context("the comparison with PyTorch needs Python")?;
    let (folder, threads) = (images.display().to_string(), threads.to_string());
    let options = [
        "--folder",
        &folder,
        "--way",
        loader,
        "--processes",
        &threads,
    ];
    let command = python.command(SCRIPT);
    let text = python::run(command, &options, StderrMode::Capture).await?;
    let last = text.lines().last().unwrap_or_default();
    let timing: EpochTiming = serde_json::from_str(last).with_context(|| {
        format!("cannot parse the output of the PyTorch benchmark script, {text:?}")
    })?;
    ensure!(timing.images > 0, "PyTorch found no JPEG files in {folder}");
    Ok(timing)
}

fn table(outcomes: &[Outcome]) -> comfy_table::Table {
    let rates_for = |competitor| {
        let matching = outcomes
            .iter()
            .find(|outcome| outcome.competitor == competitor);
        matching.map(|outcome| &outcome.images_per_second)
    };
    let fastest = rates_for(Competitor::TorchvisionTensor);
    let mut table = table_with_headers(&["", "images/s", "relative to torchvision's fastest"]);
    for outcome in outcomes {
        let name = match outcome.competitor {
            Competitor::Convoy => "Convoy",
            Competitor::ConvoyPacked => "Convoy, packed with a longest side of 400",
            Competitor::TorchvisionPillow => "torchvision with Pillow (ImageFolder)",
            Competitor::TorchvisionTensor => "torchvision with decode_jpeg",
            Competitor::Webdataset => {
                "webdataset with decode_jpeg, from the same archives as Convoy"
            }
        };
        let rates = &outcome.images_per_second;
        let rate = median(rates).unwrap_or(f64::NAN);
        let ratio = fastest.and_then(|fastest| Spread::from_ratios(rates, fastest));
        let ratio = ratio.map_or_else(String::new, |ratio| ratio.to_string());
        table.add_row([name, &format!("{rate:.0}"), &ratio]);
    }
    table
}
