//! Protobuf conversions for what the detection of hangs observes.

use convoy_common::hangs::{Pauses, Work, WorkPauses};
use convoy_common::watch::WatchedSteps;
use convoy_proto::v1;

#[must_use]
pub fn work(work: Work) -> v1::Work {
    match work {
        Work::Step => v1::Work::Step,
        Work::Evaluation => v1::Work::Evaluation,
        Work::Compilation => v1::Work::Compilation,
        Work::FirstBatch => v1::Work::FirstBatch,
        Work::Profiling => v1::Work::Profiling,
        Work::Other => v1::Work::Unspecified,
    }
}

#[must_use]
pub fn parse_work(wire: v1::Work) -> Work {
    match wire {
        v1::Work::Step => Work::Step,
        v1::Work::Evaluation => Work::Evaluation,
        v1::Work::Compilation => Work::Compilation,
        v1::Work::FirstBatch => Work::FirstBatch,
        v1::Work::Profiling => Work::Profiling,
        v1::Work::Unspecified => Work::Other,
    }
}

#[must_use]
pub fn pauses(pauses: Pauses) -> v1::Pauses {
    let convert = |WorkPauses { longest_ms, tasks }| Some(v1::WorkPauses { longest_ms, tasks });
    v1::Pauses {
        step: convert(pauses.step),
        evaluation: convert(pauses.evaluation),
        compilation: convert(pauses.compilation),
        first_batch: convert(pauses.first_batch),
    }
}

#[must_use]
pub fn parse_pauses(wire: v1::Pauses) -> Pauses {
    let parse = |wire: Option<v1::WorkPauses>| {
        let v1::WorkPauses { longest_ms, tasks } = wire.unwrap_or_default();
        WorkPauses { longest_ms, tasks }
    };
    Pauses {
        step: parse(wire.step),
        evaluation: parse(wire.evaluation),
        compilation: parse(wire.compilation),
        first_batch: parse(wire.first_batch),
    }
}

#[must_use]
pub fn watched_steps(watched: WatchedSteps) -> v1::WatchedSteps {
    v1::WatchedSteps {
        steps: watched.steps,
        steps_per_second: watched.steps_per_second,
        moves: watched.moves,
        is_stepping: watched.is_stepping,
        is_compiling: watched.is_compiling,
    }
}

#[must_use]
pub fn parse_watched_steps(wire: v1::WatchedSteps) -> WatchedSteps {
    WatchedSteps {
        steps: wire.steps,
        steps_per_second: wire.steps_per_second,
        moves: wire.moves,
        is_stepping: wire.is_stepping,
        is_compiling: wire.is_compiling,
    }
}
