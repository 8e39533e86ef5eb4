//! Lists the GPUs and MIG (Multi-Instance GPU) slices that this process may use, from NVML and
//! `CUDA_VISIBLE_DEVICES`.

use nvml_wrapper::Nvml;
use nvml_wrapper::error::NvmlError;

/// The UUID prefix of a MIG slice.
pub const MIG_PREFIX: &str = "MIG-";

/// A whole GPU, or a slice of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gpu {
    /// The NVML index; `None` for a slice.
    pub index: Option<u32>,
    /// The UUID, or the driver's error message.
    pub uuid: Result<String, String>,
}

impl Gpu {
    /// A name for use in messages.
    #[must_use]
    pub fn name(&self) -> String {
        match (self.index, &self.uuid) {
            (Some(index), _) => format!("GPU {index}"),
            (None, Ok(uuid)) => uuid.clone(),
            (None, Err(_)) => "a GPU".to_owned(),
        }
    }

    /// The driver's error, if the GPU is unusable.
    #[must_use]
    pub fn error(&self) -> Option<String> {
        let reason = self.uuid.as_ref().err()?;
        Some(format!("{}: {reason}", self.name()))
    }

    fn slice(uuid: String) -> Self {
        Self {
            index: None,
            uuid: Ok(uuid),
        }
    }
}

/// The GPUs selected by `list`, a value of `CUDA_VISIBLE_DEVICES`. A GPU in MIG mode is replaced by
/// its slices, because the Kubernetes device plugin grants slices without listing them in that
/// variable.
///
/// # Errors
/// If the driver can't report the device count.
pub fn visible(nvml: &Nvml, list: Option<&str>) -> Result<Vec<Gpu>, NvmlError> {
    let identify = |index| {
        let uuid = nvml.device_by_index(index).and_then(|device| device.uuid());
        Gpu {
            index: Some(index),
            uuid: uuid.map_err(|error| error.to_string()),
        }
    };
    let all = Vec::from_iter((0..nvml.device_count()?).map(identify));
    let expand = |gpu| slices(nvml, &gpu).unwrap_or_else(|| vec![gpu]);
    Ok(select(&all, list).into_iter().flat_map(expand).collect())
}

/// The MIG slices of `gpu` that this process may open, if any. Their indexes can have gaps.
fn slices(nvml: &Nvml, gpu: &Gpu) -> Option<Vec<Gpu>> {
    let device = nvml.device_by_index(gpu.index?).ok()?;
    let uuid = |index| device.mig_device_by_index(index).ok()?.uuid().ok();
    let uuids = (0..device.mig_device_count().ok()?).filter_map(uuid);
    let slices = Vec::from_iter(uuids.map(Gpu::slice));
    (!slices.is_empty()).then_some(slices)
}

/// Applies `visible`, a value of `CUDA_VISIBLE_DEVICES`. Entries are indexes or UUID prefixes, and
/// the list ends at the first invalid one (CUDA Programming Guide, "CUDA Environment Variables").
/// Indexes are NVML's, regardless of `CUDA_DEVICE_ORDER`.
fn select(all: &[Gpu], visible: Option<&str>) -> Vec<Gpu> {
    let Some(visible) = visible else {
        return all.to_vec();
    };
    let names = visible.split(',').map(str::trim);
    let resolve = |name: &str| {
        if name.starts_with(MIG_PREFIX) {
            return Some(Gpu::slice(name.to_owned()));
        }
        let matches_name = |gpu: &&Gpu| match name.parse::<u32>() {
            Ok(index) => gpu.index == Some(index),
            Err(_) => {
                let uuid = gpu.uuid.as_ref();
                name.starts_with("GPU-") && uuid.is_ok_and(|uuid| uuid.starts_with(name))
            }
        };
        all.iter().find(matches_name).cloned()
    };
    names.map_while(resolve).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> Vec<Gpu> {
        let gpu = |(index, uuid): (u32, &str)| Gpu {
            index: Some(index),
            uuid: Ok(uuid.to_owned()),
        };
        [(0, "GPU-aa11"), (1, "GPU-bb22"), (2, "GPU-bc33")]
            .map(gpu)
            .to_vec()
    }

    fn selected_uuids(visible: Option<&str>) -> Vec<String> {
        let gpus = select(&all(), visible);
        gpus.into_iter().map(|gpu| gpu.uuid.unwrap()).collect()
    }

    #[test]
    fn workers_get_the_gpus_that_cuda_would_show() {
        assert_eq!(selected_uuids(None), ["GPU-aa11", "GPU-bb22", "GPU-bc33"]);
        assert_eq!(selected_uuids(Some("2, 0")), ["GPU-bc33", "GPU-aa11"]);
        assert_eq!(selected_uuids(Some("GPU-bc,1")), ["GPU-bc33", "GPU-bb22"]);
        assert_eq!(
            selected_uuids(Some("1,7,0")),
            ["GPU-bb22"],
            "nothing after one that is not there"
        );
        assert_eq!(selected_uuids(Some("MIG-5f,0")), ["MIG-5f", "GPU-aa11"]);
        for none in ["", "-1", "NoDevFiles"] {
            assert!(selected_uuids(Some(none)).is_empty(), "{none}");
        }
    }
}
