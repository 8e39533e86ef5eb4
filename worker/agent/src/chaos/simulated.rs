//! Faults whose real cause is outside Convoy: a worker's hardware, the cloud, or a bucket. Each is
//! injected where Convoy would first notice it, so no GPU or service is touched.

use std::time::Duration;

use convoy_common::config::SpotCloud;
use convoy_common::relay::WorkerFault;
use convoy_process::force_exit;
use convoy_stores::InjectedOutage;
use tokio::time::sleep;

use super::fault::InWorker;
use super::processes::ProcessError;
use super::{Chaos, ChaosError};

/// How an agent learns that its machine is about to be reclaimed.
pub(crate) struct SpotNotices {
    /// The cloud that the agent watches, if any.
    pub(crate) cloud: Option<SpotCloud>,
    /// Passes a notice to the agent's event loop.
    pub(crate) deliver: Box<dyn Fn(SpotCloud) + Send + Sync>,
}

impl Chaos {
    pub(super) fn inject_in_worker(&self, in_worker: InWorker) -> Result<String, ChaosError> {
        let InWorker {
            worker,
            fault,
            duration,
            xid,
        } = in_worker;
        let mut description = match fault {
            WorkerFault::Hang(_) => format!("{worker} hangs for {duration:?}"),
            WorkerFault::WrongGradient(_) => {
                format!("{worker} computes wrong gradients for {duration:?}")
            }
            WorkerFault::Clear => format!("cleared the faults of {worker}"),
        };
        if let Some(xid) = xid {
            let injected = self.context.gpus.inject_xid(&worker, xid.into());
            let injected = injected.ok_or_else(|| ProcessError::NoGpu(worker.clone()))?;
            self.hold_for(injected, duration)?;
            description += &format!(", and its GPU reports Xid {xid}");
        }
        let sent = self.relay.subscribers.send(&worker, fault);
        // The Xid has been injected, and may have ended the worker already.
        if xid.is_none() {
            sent?;
        }
        Ok(description)
    }

    /// Gives the agent a spot notice, and kills it if it still runs after `period`.
    pub(super) fn reclaim(
        &self,
        is_seen: Option<bool>,
        period: Duration,
    ) -> Result<String, ChaosError> {
        self.start_fault(async move {
            sleep(period).await;
            force_exit();
        })?;
        let SpotNotices { cloud, deliver } = &self.spot_notices;
        if !is_seen.unwrap_or(cloud.is_some()) {
            return Ok(format!(
                "the machine is reclaimed in {period:?}, but its agent watches for no notice"
            ));
        }
        // The cloud only decides how long commands may take to stop.
        deliver(cloud.unwrap_or(SpotCloud::Gcp));
        Ok(format!(
            "got notice that the machine is reclaimed in {period:?}"
        ))
    }

    pub(super) fn fail_buckets(
        &self,
        allows_retries: bool,
        duration: Duration,
    ) -> Result<String, ChaosError> {
        self.hold_for(InjectedOutage::start(allows_retries), duration)?;
        Ok(format!("all requests to buckets fail for {duration:?}"))
    }
}
