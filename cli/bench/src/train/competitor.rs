//! The Convoy and PyTorch configurations that `convoy bench train` compares.

use std::collections::BTreeSet;

use convoy_common::spec::Reproducibility;
use serde::Serialize;
use serde_json::{Value, json};

/// The DataLoader `num_workers` values to try; 0 loads in the training process.
const LOADER_WORKERS: [u32; 3] = [0, 1, 2];
/// The `num_workers` values for scripts: 0, and 1 to match the one loader process that each Convoy
/// worker has.
const SCRIPT_LOADER_WORKERS: [u32; 2] = [0, 1];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framework {
    /// The mode determines how gradients are summed.
    Convoy(Reproducibility),
    Pytorch,
}

/// A framework and its settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "program", rename_all = "lowercase")]
pub(super) enum Competitor {
    /// The trainer as jobs use it.
    Convoy {
        /// The number of micro-batches per worker and step.
        micro_batches: u32,
        reproducibility: Reproducibility,
        /// Whether batches come from the data pipeline rather than from memory.
        dataset: bool,
        /// Whether the links between its workers are encrypted.
        tls: bool,
    },
    /// With several workers, uses DistributedDataParallel over Gloo, with `no_sync` for all but the
    /// last micro-batch.
    Pytorch {
        /// The number of micro-batches per worker and step; 1 means no gradient accumulation.
        micro_batches: u32,
        channels_last: bool,
        /// Whether to use `torch.compile` rather than eager mode.
        compiled: bool,
        /// DataLoader processes; with `None`, batches come from memory.
        loader_workers: Option<u32>,
    },
}

impl Competitor {
    pub(super) fn framework(&self) -> Framework {
        match self {
            Self::Convoy {
                reproducibility, ..
            } => Framework::Convoy(*reproducibility),
            Self::Pytorch { .. } => Framework::Pytorch,
        }
    }

    pub(super) fn uses_tls(&self) -> bool {
        matches!(self, Self::Convoy { tls: true, .. })
    }

    /// This competitor with or without TLS. PyTorch has none.
    pub(super) fn with_tls(&self, is_on: bool) -> Self {
        let mut competitor = self.clone();
        if let Self::Convoy { tls, .. } = &mut competitor {
            *tls = is_on;
        }
        competitor
    }

    /// The number of micro-batches per worker and step.
    pub(super) fn micro_batches(&self) -> u32 {
        match self {
            Self::Convoy { micro_batches, .. } | Self::Pytorch { micro_batches, .. } => {
                *micro_batches
            }
        }
    }

    /// The JSON request that makes the competitor's processes run one timed turn.
    pub(super) fn turn_request(&self, steps: u32, warm_up: u32) -> Value {
        let mut turn = json!({
            "micro_batches": self.micro_batches(),
            "steps": steps,
            "warm_up": warm_up,
        });
        match self {
            Self::Convoy { dataset, .. } => turn["dataset"] = json!(dataset),
            Self::Pytorch {
                channels_last,
                compiled,
                loader_workers,
                ..
            } => {
                turn["channels_last"] = json!(channels_last);
                turn["compiled"] = json!(compiled);
                turn["loader_workers"] = json!(loader_workers);
            }
        }
        turn
    }

    /// The row label in result tables.
    pub(super) fn label(&self) -> String {
        match self {
            Self::Convoy {
                reproducibility,
                tls,
                ..
            } => {
                let links = if *tls { ", TLS" } else { "" };
                match reproducibility {
                    Reproducibility::Fast => format!("convoy, fast{links}"),
                    Reproducibility::Bitwise => format!("convoy, bitwise{links}"),
                }
            }
            Self::Pytorch {
                channels_last,
                compiled,
                loader_workers,
                ..
            } => {
                let format = if *channels_last {
                    ", channels_last"
                } else {
                    ""
                };
                let compiled = if *compiled { ", compiled" } else { "" };
                let loader = loader_workers
                    .map(|workers| format!(", num_workers={workers}"))
                    .unwrap_or_default();
                format!("pytorch{format}{compiled}{loader}")
            }
        }
    }
}

/// The flags `(channels_last, compiled)`.
type PytorchVariant = (bool, bool);
const EAGER: PytorchVariant = (false, false);
const CHANNELS_LAST: PytorchVariant = (true, false);
const COMPILED: PytorchVariant = (true, true);

/// The variants worth measuring. GPUs and compiled steps use channels_last anyway.
pub(super) fn pytorch_variants(gpu: bool, compile: bool) -> &'static [PytorchVariant] {
    if gpu {
        &[CHANNELS_LAST, COMPILED]
    } else if compile {
        &[EAGER, CHANNELS_LAST, COMPILED]
    } else {
        &[EAGER, CHANNELS_LAST]
    }
}

/// Competitors for batches in memory: Convoy for each mode and shard count, and PyTorch with one
/// micro-batch and with as many as Convoy.
pub(super) fn step_competitors(
    modes: &[Reproducibility],
    shards: &[u32],
    workers: u32,
    pytorch: &[PytorchVariant],
) -> Vec<Competitor> {
    let micro_batch_counts: BTreeSet<u32> = shards.iter().map(|s| s / workers).chain([1]).collect();
    let pytorch = micro_batch_counts.into_iter().flat_map(|micro_batches| {
        // Compile only the full batch, because each batch size needs its own compilation.
        let variants = pytorch
            .iter()
            .filter(move |(_, compiled)| !compiled || micro_batches == 1);
        variants.map(move |(channels_last, compiled)| Competitor::Pytorch {
            micro_batches,
            channels_last: *channels_last,
            compiled: *compiled,
            loader_workers: None,
        })
    });
    let reads_dataset = false;
    let convoy = convoy_competitors(modes, shards, workers, reads_dataset);
    convoy.into_iter().chain(pytorch).collect()
}

/// Convoy for each mode and shard count, in plaintext and then with TLS.
pub(super) fn tls_competitors(
    modes: &[Reproducibility],
    shards: &[u32],
    workers: u32,
) -> Vec<Competitor> {
    let plaintext = step_competitors(modes, shards, workers, &[]);
    let pair = |competitor: &Competitor| [false, true].map(|tls| competitor.with_tls(tls));
    plaintext.iter().flat_map(pair).collect()
}

/// End-to-end competitors: Convoy for each mode and shard count, and PyTorch with one micro-batch
/// for each DataLoader size.
pub(super) fn end_to_end_competitors(
    modes: &[Reproducibility],
    shards: &[u32],
    workers: u32,
    has_python: bool,
) -> Vec<Competitor> {
    let loaders = LOADER_WORKERS.into_iter().filter(|_| has_python);
    let pytorch = loaders.flat_map(|loader_workers| {
        [false, true].map(|channels_last| Competitor::Pytorch {
            micro_batches: 1,
            channels_last,
            compiled: false,
            loader_workers: Some(loader_workers),
        })
    });
    let reads_dataset = true;
    let convoy = convoy_competitors(modes, shards, workers, reads_dataset);
    convoy.into_iter().chain(pytorch).collect()
}

/// Competitors for a script. For each shard count, there is a Convoy job in each mode, and DDP with
/// each DataLoader size. The script chooses the memory format.
pub(super) fn script_competitors(
    modes: &[Reproducibility],
    shards: &[u32],
    workers: u32,
) -> Vec<Competitor> {
    let (mut competitors, reads_dataset) = (Vec::new(), true);
    for &shards in BTreeSet::from_iter(shards) {
        let ddp = |loader_workers| Competitor::Pytorch {
            micro_batches: shards / workers,
            channels_last: false,
            compiled: false,
            loader_workers: Some(loader_workers),
        };
        competitors.extend(convoy_competitors(modes, &[shards], workers, reads_dataset));
        competitors.extend(SCRIPT_LOADER_WORKERS.map(ddp));
    }
    competitors
}

/// Competitors that differ only in mode are adjacent, so that they are measured back to back.
fn convoy_competitors(
    modes: &[Reproducibility],
    shards: &[u32],
    workers: u32,
    dataset: bool,
) -> Vec<Competitor> {
    let micro_batch_counts: BTreeSet<u32> = shards.iter().map(|shards| shards / workers).collect();
    let competitor = |micro_batches| {
        modes.iter().map(move |mode| Competitor::Convoy {
            micro_batches,
            reproducibility: *mode,
            dataset,
            tls: false,
        })
    };
    micro_batch_counts
        .into_iter()
        .flat_map(competitor)
        .collect()
}
