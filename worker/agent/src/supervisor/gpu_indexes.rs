//! Converts the UUIDs of a command's GPUs to indexes, because vLLM, DeepSpeed and other programs
//! parse `CUDA_VISIBLE_DEVICES` as numbers.
//!
//! CUDA numbers only the GPUs that a process can open. So this runs in the supervisor, which has
//! the command's sandbox and device cgroup.
//!
//! **Invariant:** a wrong index would select another job's GPU. Where the numbering is in doubt,
//! the command keeps the UUIDs.

use std::env;
use std::fs::File;
use std::io::ErrorKind::{NotFound, PermissionDenied};
use std::path::Path;

use convoy_process::Environment;
use convoy_process::gpus::{self, MIG_PREFIX};
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::{Device, Nvml};

use crate::gpus::{DEVICE_ORDER, VISIBLE_DEVICES};

/// Missing where GPUs have no device files, as under WSL.
const CONTROL_FILE: &str = "/dev/nvidiactl";

/// For programs that pass the GPUs on to another view of the devices, such as a container's.
const UUIDS_VARIABLE: &str = "CONVOY_GPU_UUIDS";

/// The variables that select the GPUs which the agent has given this process.
pub(super) fn variables() -> Environment {
    let Ok(uuids) = env::var(VISIBLE_DEVICES) else {
        return Environment::new();
    };
    let indexes = uuids.starts_with("GPU-").then(numbered_gpus).flatten();
    let indexes = indexes.and_then(|numbered| indexes_of(&uuids, &numbered));
    let mut pairs = match &indexes {
        Some(indexes) => vec![(VISIBLE_DEVICES, indexes.as_str()), DEVICE_ORDER],
        None => vec![(VISIBLE_DEVICES, uuids.as_str())],
    };
    pairs.push((UUIDS_VARIABLE, &uuids));
    let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
    pairs.into_iter().map(owned).collect()
}

/// The UUIDs of the GPUs that CUDA numbers in this process, in the order of their PCI addresses.
/// `None` if a GPU is lost or in MIG mode, since CUDA may or may not count it.
fn numbered_gpus() -> Option<Vec<String>> {
    let nvml = Nvml::init().ok()?;
    let listed = gpus::visible(&nvml, None).ok()?;
    let mut uuids = listed.iter().flat_map(|gpu| &gpu.uuid);
    if uuids.any(|uuid| uuid.starts_with(MIG_PREFIX)) {
        return None;
    }
    let mut numbered = Vec::new();
    for index in 0..nvml.device_count().ok()? {
        let device = match nvml.device_by_index(index) {
            Err(NvmlError::NoPermission) => continue,
            device => device.ok()?,
        };
        // The slices of a GPU in MIG mode may all be hidden from this process.
        if device.mig_mode().is_ok_and(|mode| mode.current != 0) {
            return None;
        }
        if can_open(&device)? {
            let pci = device.pci_info().ok();
            let address = pci.map(|pci| (pci.domain, pci.bus, pci.device));
            numbered.push((address, device.uuid().ok()?));
        }
    }
    // Without addresses, NVML's own order remains, which is that of `nvidia-smi`.
    if numbered.iter().all(|(address, _)| address.is_some()) {
        numbered.sort();
    }
    Some(numbered.into_iter().map(|(_, uuid)| uuid).collect())
}

fn can_open(device: &Device<'_>) -> Option<bool> {
    if !Path::new(CONTROL_FILE).exists() {
        return Some(true);
    }
    let path = format!("/dev/nvidia{}", device.minor_number().ok()?);
    // CUDA opens a GPU for writing too.
    match File::options().read(true).write(true).open(path) {
        Ok(_) => Some(true),
        Err(error) => matches!(error.kind(), NotFound | PermissionDenied).then_some(false),
    }
}

/// The positions of `uuids` in `numbered`, in the same form and order.
fn indexes_of(uuids: &str, numbered: &[String]) -> Option<String> {
    let index_of = |uuid| numbered.iter().position(|other| other == uuid);
    let indexes = uuids
        .split(',')
        .map(|uuid| Some(index_of(uuid)?.to_string()));
    Some(indexes.collect::<Option<Vec<_>>>()?.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_keep_their_order_and_get_indexes_only_if_all_have_one() {
        let numbered = ["GPU-a", "GPU-b", "GPU-c"].map(str::to_owned);
        assert_eq!(indexes_of("GPU-c,GPU-a", &numbered).unwrap(), "2,0");
        assert_eq!(indexes_of("GPU-a,GPU-d", &numbered), None);
    }
}
