//! The GPUs of this node, as many as slots.
//!
//! Workers see their own only: the agent names each in `CUDA_VISIBLE_DEVICES`, by the identifier that no order of devices changes. A GPU that can't be
//! used is left out while another is free: one that the driver complains about, and one that no worker could use.

use std::collections::BTreeMap;
use std::env;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, anyhow, ensure};
use convoy_common::ids::SlotIndex;
use convoy_process::gpus::{self, Gpu, MIG_PREFIX};
use nvml_wrapper::Nvml;
use nvml_wrapper::error::NvmlError;

use crate::load::Device;

/// What CUDA reads in every process.
const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";

/// By what CUDA counts GPUs, unless it is this: the fastest first.
const ORDER: (&str, &str) = ("CUDA_DEVICE_ORDER", "PCI_BUS_ID");

/// How NCCL tells hosts apart.
const NCCL_HOST: &str = "NCCL_HOSTID";

/// The GPUs that workers may use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gpus {
    /// In the order of slots; none where workers compute on processors.
    all: Vec<Gpu>,
    /// As the driver names the first of them.
    model: Option<String>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// By place in `Gpus::all`.
    used: Vec<usize>,
    /// Why the driver says that it can't be used, by its number of the GPU.
    faults: BTreeMap<u32, String>,
    /// Why the worker that tried last could not use it, by place.
    failed: BTreeMap<usize, String>,
    /// Where workers ended by themselves since one was tried, in this order.
    suspects: Vec<usize>,
    /// Those of them whose worker had several GPUs.
    partners: Vec<usize>,
}

/// A GPU that no worker has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SpareGpu {
    place: usize,
    uuid: String,
    /// Its worker ended on several, so it is tried even if another of them works.
    pub(crate) is_partner: bool,
}

impl Gpus {
    /// Asks the driver; leaves out what the agent's own `CUDA_VISIBLE_DEVICES` leaves out, and all after so many slots.
    ///
    /// # Errors
    /// If there is no driver, or it has fewer GPUs than `slots` or none that can be used.
    pub(crate) fn find(slots: Option<u32>) -> anyhow::Result<Self> {
        let nvml = Nvml::init().map_err(without_driver)?;
        let visible = env::var(VISIBLE).ok();
        warn_of_order(visible.as_deref(), env::var(ORDER.0).ok().as_deref());
        let mut gpus = gpus::visible(&nvml, visible.as_deref())
            .context("the NVIDIA driver does not count its GPUs")?;
        let found = gpus.len();
        let refused: Vec<String> = gpus.iter().filter_map(Gpu::error).collect();
        ensure!(
            found > refused.len(),
            "no GPU can be used: the driver has {}, {VISIBLE} is {visible:?}{}{}",
            nvml.device_count().unwrap_or(0),
            if refused.is_empty() { "" } else { "; " },
            refused.join("; ")
        );
        for refusal in &refused {
            tracing::warn!(
                refusal,
                "a GPU is left out until the agent is started again"
            );
        }
        if let Some(slots) = slots.and_then(|slots| usize::try_from(slots).ok()) {
            ensure!(
                slots <= found,
                "{slots} slots need as many GPUs, and there are {found}: leave slots out to use all, or give `convoy run` fewer --workers or training.gpus_per_worker"
            );
            // Where some are to be left out, those first.
            gpus.sort_by_key(|gpu| gpu.uuid.is_err());
            gpus.truncate(slots);
        }
        let first = gpus.iter().find_map(|gpu| gpu.index).unwrap_or(0);
        let model = nvml.device_by_index(first).and_then(|device| device.name());
        Ok(Self {
            model: model.ok(),
            ..Self::of(gpus)
        })
    }

    /// Such as `NVIDIA H100 80GB HBM3`; none without GPUs.
    pub(crate) fn model(&self) -> Option<&str> {
        self.model.as_deref()
    }

    fn of(all: Vec<Gpu>) -> Self {
        Self {
            all,
            model: None,
            state: Arc::default(),
        }
    }

    /// How many there are.
    pub(crate) fn count(&self) -> u32 {
        u32::try_from(self.all.len()).unwrap_or(u32::MAX)
    }

    /// Remembers what the driver complains about.
    pub(crate) fn note_faults(&self, devices: &[Device]) {
        let faulty = devices
            .iter()
            .filter_map(|device| Some((device.index, device.fault.clone()?)));
        self.state().faults = faulty.collect();
    }

    /// Why GPUs can't be used, one sentence for each that can't.
    pub(crate) fn unusable(&self) -> Vec<String> {
        let state = self.state();
        let why = |(place, gpu)| state.why_not(place, gpu);
        self.all.iter().enumerate().filter_map(why).collect()
    }

    /// Whether workers have some of them.
    pub(crate) fn are_some_used(&self) -> bool {
        !self.state().used.is_empty()
    }

    /// Those on which a worker is to be tried, in this order, until one can use its GPU: those on which others ended, or else those that
    /// could not be used before, and then the rest.
    pub(crate) fn to_try(&self) -> Vec<SpareGpu> {
        let state = self.state();
        let spare = self.all.iter().enumerate().filter_map(|(place, gpu)| {
            let uuid = gpu.uuid.clone().ok()?;
            let is_usable = state.fault_of(gpu).is_none() && !state.used.contains(&place);
            is_usable.then_some(SpareGpu {
                place,
                uuid,
                is_partner: state.partners.contains(&place),
            })
        });
        let mut spare: Vec<SpareGpu> = spare.collect();
        let suspects = &state.suspects;
        spare.sort_by_key(|gpu| {
            let suspected = suspects.iter().position(|place| *place == gpu.place);
            let has_failed = state.failed.contains_key(&gpu.place);
            let is_late = has_failed != suspects.is_empty();
            (suspected.unwrap_or(suspects.len()), is_late)
        });
        spare
    }

    /// A worker could use one of them, or none was left to try, and these could not be used.
    pub(crate) fn note_trials(&self, usable: Option<&SpareGpu>, failed: Vec<(SpareGpu, String)>) {
        let mut state = self.state();
        if let Some(usable) = usable {
            state.failed.remove(&usable.place);
        }
        let failed = failed.into_iter().map(|(gpu, why)| (gpu.place, why));
        state.failed.extend(failed);
        state.suspects.clear();
        state.partners.clear();
    }

    /// So many GPUs for the worker in this slot: its own first, if that is free and can be used. None where nobody has one.
    ///
    /// # Errors
    /// If too few can be used now.
    pub(crate) fn lend(&self, slot: SlotIndex, count: u32) -> Result<Option<LentGpu>, NoGpu> {
        if self.all.is_empty() {
            return Ok(None);
        }
        let own = usize::try_from(slot.0).unwrap_or(usize::MAX);
        let mut state = self.state();
        let free = self.all.iter().enumerate().filter_map(|(place, gpu)| {
            let is_free = !state.used.contains(&place) && state.why_not(place, gpu).is_none();
            let uuid = gpu.uuid.as_deref().ok()?;
            is_free.then_some((place, uuid))
        });
        let mut free = Vec::from_iter(free);
        if count > 1 && free.iter().any(|(_, uuid)| uuid.starts_with(MIG_PREFIX)) {
            return Err(NoGpu::Slices);
        }
        free.sort_by_key(|(place, _)| (*place != own, *place));
        let Some(lent) = free.get(..count as usize) else {
            let why = |(place, gpu)| state.why_not(place, gpu);
            let faults = self.all.iter().enumerate().filter_map(why);
            return Err(NoGpu::TooFew {
                how_many: match count {
                    1 => "none".to_owned(),
                    _ => format!("no set of {count}"),
                },
                gpus: self.all.len(),
                faults: faults.collect::<Vec<_>>().join("; "),
            });
        };
        let (places, uuids): (Vec<usize>, Vec<&str>) = lent.iter().copied().unzip();
        state.used.extend(&places);
        Ok(Some(LentGpu {
            places,
            uuids: uuids.join(","),
            state: Arc::clone(&self.state),
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl State {
    fn fault_of(&self, gpu: &Gpu) -> Option<&String> {
        self.faults.get(&gpu.index?)
    }

    /// Why this GPU can't be used, if it can't.
    fn why_not(&self, place: usize, gpu: &Gpu) -> Option<String> {
        let known = self.fault_of(gpu).or_else(|| self.failed.get(&place));
        let told = known.map(|why| format!("{}: {why}", gpu.name()));
        gpu.error().or(told)
    }
}

impl SpareGpu {
    /// As [`LentGpu::environment`].
    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        environment(&self.uuid)
    }
}

/// What a worker's environment needs to see this GPU alone.
fn environment(uuid: &str) -> Vec<(String, String)> {
    let mut environment = vec![(VISIBLE.to_owned(), uuid.to_owned())];
    if uuid.starts_with(MIG_PREFIX) {
        // All parts of a GPU have its address on the bus, and NCCL refuses the same one twice on a host.
        environment.push((NCCL_HOST.to_owned(), uuid.to_owned()));
    }
    environment
}

/// The driver's management library counts GPUs by their places on the bus.
fn warn_of_order(visible: Option<&str>, order: Option<&str>) {
    let mut named = visible.into_iter().flat_map(|visible| visible.split(','));
    if named.any(|name| name.trim().parse::<u32>().is_ok()) && order != Some(ORDER.1) {
        tracing::warn!(
            "{VISIBLE} names GPUs by numbers, which are taken as nvidia-smi shows them; CUDA itself may count in another order unless {}={} is set",
            ORDER.0,
            ORDER.1
        );
    }
}

fn without_driver(error: NvmlError) -> anyhow::Error {
    if matches!(error, NvmlError::LibloadingError(_)) {
        // Its own words are the loader's, twice.
        return anyhow!(
            "no GPU can be used: there is no NVIDIA driver here (libnvidia-ml.so.1 is missing); without --gpus workers compute on processors"
        );
    }
    anyhow!(error).context("no GPU can be used: the NVIDIA driver does not answer")
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Why a worker gets no GPUs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoGpu {
    #[error("{how_many} of this node's {gpus} GPUs is free and can be used ({faults})")]
    TooFew {
        how_many: String,
        gpus: usize,
        faults: String,
    },
    #[error(
        "a process can use only one slice of a GPU (MIG): leave training.gpus_per_worker out, or require nodes with whole GPUs"
    )]
    Slices,
}

/// The GPUs that one worker has until this is dropped.
#[derive(Debug)]
pub(crate) struct LentGpu {
    places: Vec<usize>,
    /// As `CUDA_VISIBLE_DEVICES` lists them.
    uuids: String,
    state: Arc<Mutex<State>>,
}

impl LentGpu {
    /// What the worker's environment needs to see these alone.
    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        environment(&self.uuids)
    }

    /// Its worker ended by itself: one of them may be why.
    pub(crate) fn suspect(self) {
        let mut state = lock(&self.state);
        state.suspects.retain(|place| !self.places.contains(place));
        state.suspects.extend(&self.places);
        if self.places.len() > 1 {
            state.partners.extend(&self.places);
        }
    }
}

impl Drop for LentGpu {
    fn drop(&mut self) {
        lock(&self.state)
            .used
            .retain(|place| !self.places.contains(place));
    }
}

#[cfg(test)]
mod tests;
