//! The GPUs and MIG slices that a process may use.

use nvml_wrapper::Nvml;
use nvml_wrapper::error::NvmlError;

/// Begins the UUID of a slice.
pub const MIG_PREFIX: &str = "MIG-";

/// A whole GPU, or a slice of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gpu {
    /// As NVML numbers it; none for a slice.
    pub index: Option<u32>,
    /// Or why the driver does not report it.
    pub uuid: Result<String, String>,
}

impl Gpu {
    /// For messages.
    #[must_use]
    pub fn name(&self) -> String {
        match (self.index, &self.uuid) {
            (Some(index), _) => format!("GPU {index}"),
            (None, Ok(uuid)) => uuid.clone(),
            (None, Err(_)) => "a GPU".to_owned(),
        }
    }

    /// Why the driver does not let us use it.
    #[must_use]
    pub fn error(&self) -> Option<String> {
        let why = self.uuid.as_ref().err()?;
        Some(format!("{}: {why}", self.name()))
    }

    fn slice(uuid: String) -> Self {
        Self {
            index: None,
            uuid: Ok(uuid),
        }
    }
}

/// The GPUs that this value of `CUDA_VISIBLE_DEVICES` names. One in MIG mode is replaced by its
/// slices: Kubernetes' device plugin gives a pod slices without naming them there.
///
/// # Errors
/// If the driver does not count its GPUs.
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

/// Those that this process may open, if there are any. Their indexes can have gaps.
fn slices(nvml: &Nvml, gpu: &Gpu) -> Option<Vec<Gpu>> {
    let device = nvml.device_by_index(gpu.index?).ok()?;
    let uuid = |index| device.mig_device_by_index(index).ok()?.uuid().ok();
    let uuids = (0..device.mig_device_count().ok()?).filter_map(uuid);
    Some(Vec::from_iter(uuids.map(Gpu::slice))).filter(|slices| !slices.is_empty())
}

/// Entries are numbers or prefixes of UUIDs, and count up to the first invalid one (CUDA Programming
/// Guide, "CUDA Environment Variables"). Numbers are NVML's, whatever `CUDA_DEVICE_ORDER` says.
fn select(all: &[Gpu], visible: Option<&str>) -> Vec<Gpu> {
    let Some(visible) = visible else {
        return all.to_vec();
    };
    let named = visible.split(',').map(str::trim);
    let known = |name: &str| {
        if name.starts_with(MIG_PREFIX) {
            return Some(Gpu::slice(name.to_owned()));
        }
        let is_meant = |gpu: &&Gpu| match name.parse::<u32>() {
            Ok(index) => gpu.index == Some(index),
            Err(_) => {
                let uuid = gpu.uuid.as_ref();
                name.starts_with("GPU-") && uuid.is_ok_and(|uuid| uuid.starts_with(name))
            }
        };
        all.iter().find(is_meant).cloned()
    };
    named.map_while(known).collect()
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

    fn seen(visible: Option<&str>) -> Vec<String> {
        let gpus = select(&all(), visible);
        gpus.into_iter().map(|gpu| gpu.uuid.unwrap()).collect()
    }

    #[test]
    fn workers_get_the_gpus_that_cuda_would_show() {
        assert_eq!(seen(None), ["GPU-aa11", "GPU-bb22", "GPU-bc33"]);
        assert_eq!(seen(Some("2, 0")), ["GPU-bc33", "GPU-aa11"]);
        assert_eq!(seen(Some("GPU-bc,1")), ["GPU-bc33", "GPU-bb22"]);
        assert_eq!(
            seen(Some("1,7,0")),
            ["GPU-bb22"],
            "nothing after one that is not there"
        );
        assert_eq!(seen(Some("MIG-5f,0")), ["MIG-5f", "GPU-aa11"]);
        for none in ["", "-1", "NoDevFiles"] {
            assert!(seen(Some(none)).is_empty(), "{none}");
        }
    }
}
