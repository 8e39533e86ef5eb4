//! Polls GPU status through NVIDIA's management library (NVML). If the library is not installed, no
//! GPUs are reported.
//!
//! A driver call may hang forever, so a detached thread does the polling and readers get its latest
//! snapshot.

use std::io;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nvml_wrapper::Nvml;
use nvml_wrapper::enum_wrappers::device::TemperatureSensor;
use nvml_wrapper::error::NvmlError;

use super::{Device, SAMPLE_PERIOD};
use crate::sync::locked;

/// Delay between attempts to initialize the driver.
const RETRY_PERIOD: Duration = Duration::from_secs(60);

/// Devices count as faulty if the snapshot is older than this. Allows for a driver that must wake
/// its devices first.
const STALE_TIMEOUT: Duration = Duration::from_secs(15);

/// A handle to the driver's latest snapshot.
#[derive(Clone, Debug)]
pub(super) struct Driver(Arc<Mutex<DeviceSnapshot>>);

#[derive(Debug)]
struct DeviceSnapshot {
    at: Instant,
    devices: Vec<Device>,
}

impl Driver {
    /// Starts the polling thread.
    ///
    /// # Errors
    /// If the thread can't be spawned.
    pub(super) fn watch() -> io::Result<Self> {
        let snapshot = DeviceSnapshot {
            at: Instant::now(),
            devices: Vec::new(),
        };
        let driver = Self(Arc::new(Mutex::new(snapshot)));
        let poller = driver.clone();
        std::thread::Builder::new()
            .name("driver".to_owned())
            .spawn(move || poller.run())?;
        Ok(driver)
    }

    /// The devices in the latest snapshot, marked as faulty if it is stale.
    pub(super) fn devices(&self) -> Vec<Device> {
        devices_at(&locked(&self.0), Instant::now())
    }

    fn run(&self) {
        loop {
            match Nvml::init() {
                Ok(nvml) => self.poll_devices(&nvml),
                Err(NvmlError::LibloadingError(error)) => {
                    return tracing::debug!(%error, "no GPU driver");
                }
                Err(error) => tracing::debug!(%error, "the GPU driver is not ready"),
            }
            sleep(RETRY_PERIOD);
        }
    }

    /// Polls until the driver can no longer count its devices.
    fn poll_devices(&self, nvml: &Nvml) {
        loop {
            let count = match nvml.device_count() {
                Ok(count) => count,
                Err(error) => {
                    let previous = std::mem::take(&mut locked(&self.0).devices);
                    let previous = previous.into_iter();
                    let devices = previous.map(|device| faulty(&device, error.to_string()));
                    return self.publish(devices.collect());
                }
            };
            self.publish((0..count).map(|index| device(nvml, index)).collect());
            sleep(SAMPLE_PERIOD);
        }
    }

    fn publish(&self, devices: Vec<Device>) {
        *locked(&self.0) = DeviceSnapshot {
            at: Instant::now(),
            devices,
        };
    }
}

fn devices_at(snapshot: &DeviceSnapshot, now: Instant) -> Vec<Device> {
    let age = now.saturating_duration_since(snapshot.at);
    if age < STALE_TIMEOUT {
        return snapshot.devices.clone();
    }
    let reason = |device: &Device| {
        let timeout_message = format!("the NVIDIA driver has not answered for {} s", age.as_secs());
        device.fault.clone().unwrap_or(timeout_message)
    };
    let devices = snapshot.devices.iter();
    devices
        .map(|device| faulty(device, reason(device)))
        .collect()
}

/// A copy of `device` with this fault and no readings.
fn faulty(device: &Device, fault: String) -> Device {
    Device {
        index: device.index,
        name: device.name.clone(),
        fault: Some(fault),
        ..Device::default()
    }
}

fn device(nvml: &Nvml, index: u32) -> Device {
    let device = match nvml.device_by_index(index) {
        Ok(device) => device,
        // The driver also counts devices that this process may not access.
        Err(error) => {
            return Device {
                index,
                fault: Some(error.to_string()),
                ..Device::default()
            };
        }
    };
    let mut detector = FaultDetector::default();
    let memory = detector.check(device.memory_info());
    let utilization = detector.check(device.utilization_rates());
    let temperature = detector.check(device.temperature(TemperatureSensor::Gpu));
    let power_mw = detector.check(device.power_usage());
    Device {
        index,
        name: detector.check(device.name()).unwrap_or_default(),
        utilization: utilization.map(|percent| f64::from(percent.gpu) / 100.0),
        memory_bytes: memory.as_ref().map(|memory| memory.total),
        memory_used_bytes: memory.as_ref().map(|memory| memory.used),
        temperature_celsius: temperature.map(f64::from),
        power_watts: power_mw.map(|milliwatts| f64::from(milliwatts) / 1_000.0),
        fault: detector.fault,
    }
}

/// Distinguishes unavailable readings from errors that make a device unusable.
#[derive(Default)]
struct FaultDetector {
    /// The first fatal error.
    fault: Option<String>,
}

impl FaultDetector {
    fn check<T>(&mut self, result: Result<T, NvmlError>) -> Option<T> {
        let error = match result {
            Ok(value) => return Some(value),
            Err(error) => error,
        };
        // Other errors affect only one reading; see "nvmlReturn_t" in the NVML documentation.
        if matches!(error, NvmlError::GpuLost | NvmlError::ResetRequired) {
            self.fault.get_or_insert_with(|| error.to_string());
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_driver_is_reported_instead_of_stale_readings() {
        let at = Instant::now();
        let device = |index, fault: Option<&str>| Device {
            index,
            name: "H100".to_owned(),
            utilization: Some(0.5),
            fault: fault.map(str::to_owned),
            ..Device::default()
        };
        let devices = vec![device(0, None), device(1, Some("fell off the bus"))];
        let snapshot = DeviceSnapshot { at, devices };
        assert_eq!(devices_at(&snapshot, at + SAMPLE_PERIOD), snapshot.devices);
        let later = devices_at(&snapshot, at + Duration::from_secs(20));
        let faults: Vec<_> = later.iter().map(|device| device.fault.as_deref()).collect();
        let timeout_message = "the NVIDIA driver has not answered for 20 s";
        assert_eq!(faults, [Some(timeout_message), Some("fell off the bus")]);
        assert_eq!(
            (later[0].utilization, later[0].name.as_str()),
            (None, "H100")
        );
    }

    #[test]
    fn unavailable_reading_is_not_a_fault() {
        let mut detector = FaultDetector::default();
        assert_eq!(detector.check(Ok(7)), Some(7));
        assert_eq!(detector.check::<u32>(Err(NvmlError::NotSupported)), None);
        assert_eq!(detector.fault, None);
        detector.check::<u32>(Err(NvmlError::Unknown));
        assert_eq!(detector.fault, None, "a sensor that fails");
        detector.check::<u32>(Err(NvmlError::GpuLost));
        assert_eq!(detector.fault, Some(NvmlError::GpuLost.to_string()));
    }
}
