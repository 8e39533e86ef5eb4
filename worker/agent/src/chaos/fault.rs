//! The faults that `convoy chaos` can inject on a node, parsed from the request that the leader
//! forwards.

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use convoy_common::ids::{JobId, StepIndex, WorkerRef};
use convoy_common::limits::{MAX_FAULT_MS, MAX_THROTTLE_PERCENT};
use convoy_common::relay::WorkerFault;
use convoy_proto::v1;
use convoy_proto::v1::LinkPeers;
use convoy_proto::v1::links::Condition as WireCondition;
use convoy_proto::v1::node_fault::Fault as WireFault;
use convoy_wire::{MalformedMessage, parse_fault_time, parse_job_id, parse_worker_ref};

/// A validated fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    KillWorker(WorkerRef),
    PauseWorker {
        worker: WorkerRef,
        duration: Duration,
    },
    InWorker(InWorker),
    Throttle {
        /// `None` selects all workers, including those that start later.
        worker: Option<WorkerRef>,
        percent: u32,
        duration: Duration,
    },
    SpotNotice {
        /// `None` leaves it to the agent's configuration whether it sees the notice.
        is_seen: Option<bool>,
        period: Duration,
    },
    BucketOutage {
        allows_retries: bool,
        duration: Duration,
    },
    KillAgent,
    Links(LinkFault),
    DamageCheckpoint {
        job: JobId,
        /// `None` selects the newest checkpoint.
        step: Option<StepIndex>,
    },
    FillDisk {
        job: JobId,
        duration: Duration,
        leave_bytes: u64,
    },
    /// Ends all active faults.
    ClearAll,
}

/// A fault that a worker causes inside its own process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InWorker {
    pub(super) worker: WorkerRef,
    pub(super) fault: WorkerFault,
    pub(super) duration: Duration,
    /// The driver's error that accompanies the fault, if any.
    pub(super) xid: Option<u32>,
}

/// Cuts or slows this node's connections to remote workers, to coordinators, or to both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkFault {
    pub(super) workers: bool,
    pub(super) coordinators: bool,
    pub(super) duration: Duration,
    /// `None` blocks all traffic.
    pub(super) slow: Option<Slowdown>,
}

impl fmt::Display for LinkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peers = match (self.workers, self.coordinators) {
            (true, false) => "workers on other nodes",
            (false, _) => "coordinators",
            (true, true) => "workers on other nodes and coordinators",
        };
        let duration = self.duration;
        let Some(Slowdown { delay, bytes_per_s }) = self.slow else {
            return write!(f, "the node was cut off from {peers} for {duration:?}");
        };
        write!(
            f,
            "the node's connections to {peers} were slowed down for {duration:?}: {delay:?} of added latency each way"
        )?;
        match bytes_per_s {
            Some(rate) => write!(f, ", limited to {rate} bytes per second"),
            None => Ok(()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slowdown {
    pub(super) delay: Duration,
    pub(super) bytes_per_s: Option<NonZeroU64>,
}

/// Why a fault request is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidFault {
    #[error(transparent)]
    Malformed(#[from] MalformedMessage),
    #[error(
        "the node's agent does not know this fault type; use the same version of Convoy everywhere"
    )]
    Unknown,
    #[error(
        "a network fault must specify which connections it affects, and whether to cut or slow them"
    )]
    NoLinks,
    #[error("the delay must be at most {MAX_FAULT_MS} ms (got {delay_ms})")]
    Delay { delay_ms: u64 },
    #[error("a worker can be throttled by 1 to {MAX_THROTTLE_PERCENT}% (got {percent})")]
    Percent { percent: u32 },
}

impl Fault {
    pub(super) fn parse(fault: Option<v1::NodeFault>) -> Result<Self, InvalidFault> {
        let fault = fault.and_then(|fault| fault.fault);
        Ok(match fault.ok_or(InvalidFault::Unknown)? {
            WireFault::KillWorker(worker) => Self::KillWorker(parse_worker_ref(Some(&worker))?),
            WireFault::PauseWorker(v1::PauseWorker { worker, for_ms }) => Self::PauseWorker {
                worker: parse_worker_ref(worker.as_ref())?,
                duration: parse_fault_time(for_ms)?,
            },
            WireFault::HangWorker(fault) => parse_in_worker(&fault, WorkerFault::Hang)?,
            WireFault::WrongGradient(fault) => parse_in_worker(&fault, WorkerFault::WrongGradient)?,
            WireFault::Throttle(throttle) => parse_throttle(&throttle)?,
            WireFault::SpotNotice(v1::SpotNotice { for_ms, is_seen }) => Self::SpotNotice {
                is_seen,
                period: parse_fault_time(for_ms)?,
            },
            WireFault::BucketOutage(outage) => Self::BucketOutage {
                allows_retries: !outage.disables_retries,
                duration: parse_fault_time(outage.for_ms)?,
            },
            WireFault::KillAgent(v1::KillAgent {}) => Self::KillAgent,
            WireFault::Links(links) => Self::Links(parse_links(&links)?),
            WireFault::DamageCheckpoint(v1::DamageCheckpoint { job_id, step }) => {
                Self::DamageCheckpoint {
                    job: parse_job_id(&job_id)?,
                    // On the wire, 0 selects the newest checkpoint.
                    step: (step > 0).then_some(StepIndex(step)),
                }
            }
            WireFault::FillDisk(v1::FillDisk {
                job_id,
                for_ms,
                leave_bytes,
            }) => Self::FillDisk {
                job: parse_job_id(&job_id)?,
                duration: parse_fault_time(for_ms)?,
                leave_bytes,
            },
            WireFault::Mend(v1::Mend {}) => Self::ClearAll,
        })
    }
}

fn parse_in_worker(
    wire: &v1::WorkerFault,
    kind: fn(Duration) -> WorkerFault,
) -> Result<Fault, InvalidFault> {
    let duration = parse_fault_time(wire.for_ms)?;
    Ok(Fault::InWorker(InWorker {
        worker: parse_worker_ref(wire.worker.as_ref())?,
        fault: kind(duration),
        duration,
        xid: wire.xid,
    }))
}

fn parse_throttle(throttle: &v1::Throttle) -> Result<Fault, InvalidFault> {
    let percent = throttle.percent;
    if !(1..=MAX_THROTTLE_PERCENT).contains(&percent) {
        return Err(InvalidFault::Percent { percent });
    }
    let worker = throttle.worker.as_ref();
    Ok(Fault::Throttle {
        worker: worker
            .map(|worker| parse_worker_ref(Some(worker)))
            .transpose()?,
        percent,
        duration: parse_fault_time(throttle.for_ms)?,
    })
}

fn parse_links(links: &v1::Links) -> Result<LinkFault, InvalidFault> {
    let (workers, coordinators) = match links.peers() {
        LinkPeers::Unspecified => return Err(InvalidFault::NoLinks),
        LinkPeers::Workers => (true, false),
        LinkPeers::Coordinators => (false, true),
        LinkPeers::All => (true, true),
    };
    let slow = match links.condition.ok_or(InvalidFault::NoLinks)? {
        WireCondition::Cut(v1::Cut {}) => None,
        WireCondition::Slow(v1::Slow { delay_ms, .. }) if delay_ms > MAX_FAULT_MS => {
            return Err(InvalidFault::Delay { delay_ms });
        }
        WireCondition::Slow(v1::Slow {
            delay_ms,
            bytes_per_s,
        }) => Some(Slowdown {
            delay: Duration::from_millis(delay_ms),
            bytes_per_s: NonZeroU64::new(bytes_per_s),
        }),
    };
    Ok(LinkFault {
        workers,
        coordinators,
        duration: parse_fault_time(links.for_ms)?,
        slow,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_error(fault: WireFault) -> String {
        let fault = v1::NodeFault {
            fault: Some(fault),
            key: 0,
        };
        Fault::parse(Some(fault)).unwrap_err().to_string()
    }

    fn links(peers: LinkPeers, condition: Option<WireCondition>) -> v1::Links {
        v1::Links {
            peers: peers.into(),
            for_ms: 1_000,
            condition,
        }
    }

    #[test]
    fn malformed_or_out_of_range_fault_is_rejected_with_a_reason() {
        let unknown = Fault::parse(None).unwrap_err().to_string();
        assert!(unknown.contains("does not know this fault"), "{unknown}");
        let pause = v1::PauseWorker {
            worker: None,
            for_ms: 1,
        };
        assert!(parse_error(WireFault::PauseWorker(pause)).contains("no worker"));
        let fill = v1::FillDisk {
            job_id: "toy-1".to_owned(),
            for_ms: MAX_FAULT_MS + 1,
            leave_bytes: 0,
        };
        assert!(parse_error(WireFault::FillDisk(fill)).contains("got 3600001"));
        let no_peers = links(LinkPeers::Unspecified, Some(WireCondition::Cut(v1::Cut {})));
        assert!(parse_error(WireFault::Links(no_peers)).contains("must specify"));
        let no_condition = links(LinkPeers::All, None);
        assert!(parse_error(WireFault::Links(no_condition)).contains("must specify"));
        let slow = v1::Slow {
            delay_ms: u64::MAX,
            bytes_per_s: 0,
        };
        let slow = links(LinkPeers::All, Some(WireCondition::Slow(slow)));
        assert!(parse_error(WireFault::Links(slow)).contains("delay must be at most"));
        let standstill = v1::Throttle {
            worker: None,
            for_ms: 1,
            percent: 100,
        };
        assert!(parse_error(WireFault::Throttle(standstill)).contains("got 100"));
    }

    #[test]
    fn zero_rate_and_zero_step_parse_as_none() {
        let slow = v1::Slow {
            delay_ms: 5,
            bytes_per_s: 0,
        };
        let slow = links(LinkPeers::Workers, Some(WireCondition::Slow(slow)));
        let parsed = parse_links(&slow).unwrap();
        assert_eq!((parsed.workers, parsed.coordinators), (true, false));
        assert_eq!(parsed.slow.unwrap().bytes_per_s, None);
        let newest = WireFault::DamageCheckpoint(v1::DamageCheckpoint {
            job_id: "toy-1".to_owned(),
            step: 0,
        });
        let newest = v1::NodeFault {
            fault: Some(newest),
            key: 0,
        };
        let Fault::DamageCheckpoint { step, .. } = Fault::parse(Some(newest)).unwrap() else {
            panic!("another fault")
        };
        assert_eq!(step, None);
    }
}
