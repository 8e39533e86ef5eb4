//! One rank of `convoy bench allreduce` on a single machine.

use std::num::NonZeroUsize;

use convoy_engine::AllreduceTimer;
use convoy_graph::AllreduceBench;
use convoy_runtime::json_lines;
use convoy_torch::DeviceType;
use serde::Deserialize;
use serde_json::json;

use super::arguments::MemberArguments;
use super::ring;

#[derive(Debug, Deserialize)]
struct AllreduceRequest {
    /// The number of elements in the buffer.
    elements: usize,
    /// The number of parts of the buffer, each with its own all-reduce.
    buckets: NonZeroUsize,
    /// The number of timed all-reduces.
    iterations: u64,
    /// The number of untimed all-reduces, in addition to the correctness check.
    warm_up: u64,
}

/// Serves requests until standard input closes.
pub(super) fn serve(member: &MemberArguments) -> anyhow::Result<()> {
    let Some(ring) = ring::join(member)? else {
        return Ok(());
    };
    json_lines::send(&json!({ "ready": { "version": convoy_runtime::BUILD } }))?;
    while let Some(request) = json_lines::receive::<AllreduceRequest>()? {
        let mut bench = AllreduceBench::new(&ring, DeviceType::Cpu, request.elements)
            .with_buckets(request.buckets);
        let mismatches = bench.check()?;
        bench.time(request.warm_up)?;
        let seconds = bench.time(request.iterations)?.as_secs_f64();
        json_lines::send(&json!({ "seconds": [seconds], "wrong": mismatches }))?;
    }
    Ok(())
}
