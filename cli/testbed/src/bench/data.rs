//! `convoy bench data`: photographs from files to normalised crops, beside torchvision's.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use comfy_table::Cell;
use convoy_common::ids::{EpochIndex, ShardIndex, StepIndex};
use convoy_common::partition::EpochPlan;
use convoy_common::spec::{AugmentSpec, DataFiles, DataSpec, ImagesSpec};
use convoy_data::{
    LayoutChoices, PackOptions, Pipeline, SampleOrdering, Transform, pack, spec_lines,
};
use convoy_output::{eprint_line, print_line};
use convoy_process::Spawner;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::arguments::DataArguments;
use super::python::{self, Errors};
use super::report::{Report, headed, ratio_text};
use crate::statistics::{Spread, rotation};
use crate::workplace::Folder;

const SCRIPT: &str = include_str!("data.py");
/// The one for the PyTorch that is compared with.
const TORCHVISION: (&str, &str) = ("torchvision", "0.26.0");
/// The loader of tar archives that is compared with.
const WEBDATASET: (&str, &str) = ("webdataset", "1.0.2");
const BATCH: u64 = 32;
/// Several archives also of a few hundred images: processes of PyTorch's DataLoader share them by the archive.
const ARCHIVE_BYTES: u64 = 2 << 20;
/// Of packed images, in pixels: enough for crops of 224.
const LONGEST_SIDE_PX: u32 = 400;

/// Who loads the images.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Contender {
    /// From the files as they are.
    Convoy,
    /// From shards of smaller images.
    ConvoyPacked,
    /// As `ImageFolder` loads them.
    TorchvisionPillow,
    /// The fastest that torchvision offers.
    TorchvisionTensor,
    /// The same from the shards that Convoy reads.
    Webdataset,
}

#[derive(Debug, Serialize)]
struct Outcome {
    contender: Contender,
    /// Of each round.
    images_per_second: Vec<f64>,
}

/// What the script says.
#[derive(Deserialize)]
struct Pass {
    images: u64,
    seconds: f64,
}

/// Measures, prints and writes.
pub(super) async fn run(arguments: &DataArguments, spawner: &Spawner) -> anyhow::Result<()> {
    let report = Report::begin(&arguments.common, spawner).await?;
    let mut contenders = vec![Contender::Convoy, Contender::ConvoyPacked];
    if let Some(python) = report.python() {
        python.ensure(spawner, TORCHVISION, "pillow").await?;
        python.ensure(spawner, WEBDATASET, "numpy").await?;
        contenders.extend([
            Contender::TorchvisionPillow,
            Contender::TorchvisionTensor,
            Contender::Webdataset,
        ]);
    }
    let folder = Folder::create(&std::env::temp_dir(), "data")?;
    let packed = folder.path().join("packed");
    let packing = PackOptions {
        shard_bytes: ARCHIVE_BYTES,
        longest_side: Some(LONGEST_SIDE_PX),
    };
    let found =
        convoy_cli::spec_file::recognise(&arguments.images, None, &LayoutChoices::default())?;
    let splits = pack(&found.images, &packed, packing, &|| {})?;
    let shards = spec_lines(&packed, &splits);
    let (_, shards) = shards.first().context("there are no images")?;
    let outcome = |contender| Outcome {
        contender,
        images_per_second: Vec::new(),
    };
    let mut outcomes: Vec<Outcome> = contenders.into_iter().map(outcome).collect();
    let theirs =
        async |way, images: &Path| theirs(&report, spawner, (way, images), arguments.threads).await;
    for round in 0..arguments.common.rounds.get() {
        for place in rotation(outcomes.len(), round as usize) {
            let contender = outcomes[place].contender;
            let pass = match contender {
                Contender::Convoy => own_pass(&arguments.images, arguments.threads)?,
                Contender::ConvoyPacked => own_pass(shards, arguments.threads)?,
                Contender::TorchvisionPillow => theirs("pillow", &arguments.images).await?,
                Contender::TorchvisionTensor => theirs("tensor", &arguments.images).await?,
                Contender::Webdataset => theirs("webdataset", &packed).await?,
            };
            let rate = pass.images as f64 / pass.seconds;
            outcomes[place].images_per_second.push(rate);
        }
        eprint_line(format_args!("round {} done", round + 1));
    }
    print_line(table(&outcomes));
    report.write(json!({ "benchmark": "data", "threads": arguments.threads, "outcomes": outcomes }))
}

/// One epoch of a job that trains on these images.
fn own_pass(images: &Path, threads: usize) -> anyhow::Result<Pass> {
    let augment = AugmentSpec {
        random_resized_crop: Some([0.08, 1.0]),
        flip: true,
        ..AugmentSpec::default()
    };
    let images = ImagesSpec {
        // Named, so that none of the images are set apart for it.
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
    Ok(Pass {
        images: count,
        seconds: start.elapsed().as_secs_f64(),
    })
}

async fn theirs(
    report: &Report,
    spawner: &Spawner,
    (way, images): (&str, &Path),
    threads: usize,
) -> anyhow::Result<Pass> {
    let python = report.python().context("a contender without Python")?;
    let (folder, threads) = (images.display().to_string(), threads.to_string());
    let options = ["--folder", &folder, "--way", way, "--processes", &threads];
    let command = python.command(SCRIPT);
    let text = python::run(spawner, command, &options, Errors::Kept).await?;
    let last = text.lines().last().unwrap_or_default();
    let pass: Pass =
        serde_json::from_str(last).with_context(|| format!("the script said {text:?}"))?;
    ensure!(pass.images > 0, "PyTorch found no JPEG files in {folder}");
    Ok(pass)
}

fn table(outcomes: &[Outcome]) -> comfy_table::Table {
    let of = |wanted| {
        let found = outcomes.iter().find(|outcome| outcome.contender == wanted);
        found.map(|outcome| &outcome.images_per_second)
    };
    let fastest = of(Contender::TorchvisionTensor);
    let mut table = headed(&["", "images/s", "beside torchvision's fastest"]);
    for outcome in outcomes {
        let name = match outcome.contender {
            Contender::Convoy => "Convoy",
            Contender::ConvoyPacked => "Convoy, packed with a longest side of 400",
            Contender::TorchvisionPillow => "torchvision with Pillow (ImageFolder)",
            Contender::TorchvisionTensor => "torchvision with decode_jpeg",
            Contender::Webdataset => {
                "webdataset with decode_jpeg, from the same archives as Convoy"
            }
        };
        let rates = &outcome.images_per_second;
        let rate = Spread::of(rates).map_or(f64::NAN, |rate| rate.median);
        let ratio = fastest.and_then(|fastest| Spread::of_ratios(rates, fastest));
        let ratio = ratio.map_or_else(String::new, ratio_text);
        table.add_row([
            Cell::new(name),
            Cell::new(format!("{rate:.0}")),
            Cell::new(ratio),
        ]);
    }
    table
}
