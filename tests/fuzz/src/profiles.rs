//! Fuzz targets for profiles: the trace of PyTorch's profiler, and a worker's recording.

use convoy_common::limits::MAX_MESSAGE_BYTES;
use convoy_proto::v1;
use convoy_replay::profile::OperatorProfile;
use prost::Message as _;

pub(crate) fn fuzz_trace(bytes: &[u8]) {
    let Ok(profile) = OperatorProfile::read(bytes) else {
        return;
    };
    let spans: usize = profile.tracks.iter().map(|track| track.spans.len()).sum();
    let calls: u64 = profile.operators.iter().map(|cost| cost.calls).sum();
    assert!(calls <= spans as u64);
    for cost in profile.operators {
        assert!(cost.cpu_us.is_finite() && cost.gpu_us.is_finite());
    }
}

pub(crate) fn trace_seeds() -> Vec<Vec<u8>> {
    let trace = r#"{"baseTimeNanoseconds": 1700000000000000000, "traceEvents": [
        {"cat": "user_annotation", "name": "convoy::line a.py:1", "tid": 1, "ts": 0.5, "dur": 9},
        {"cat": "cpu_op", "name": "mm", "tid": 1, "ts": 1, "dur": 2,
         "args": {"External id": 1, "Sequence number": 3, "Fwd thread id": 0}},
        {"cat": "cpu_op", "name": "MmBackward0", "tid": 2, "ts": 1e300, "dur": 1e300,
         "args": {"Sequence number": 3, "Fwd thread id": 1}},
        {"cat": "kernel", "name": "gemm", "pid": 0, "tid": 7, "ts": 4, "dur": 5,
         "args": {"External id": 1}}]}"#;
    vec![trace.as_bytes().to_vec()]
}

pub(crate) fn fuzz_recording(bytes: &[u8]) {
    let Ok(mut recording) = v1::Recording::decode(bytes) else {
        return;
    };
    convoy_wire::profile::limit(&mut recording);
    assert!(recording.encoded_len() < MAX_MESSAGE_BYTES / 2);
    for cost in recording.operators {
        assert!(cost.cpu_us.is_finite() && cost.gpu_us.is_finite());
    }
}

pub(crate) fn recording_seeds() -> Vec<Vec<u8>> {
    let track = v1::Track {
        title: "lines".to_owned(),
        name_indexes: vec![0, 9],
        starts_ns: vec![0, u64::MAX],
        durations_ns: vec![5],
    };
    let operator = v1::OperatorCost {
        name: "é".repeat(150),
        calls: 1,
        cpu_us: f64::NAN,
        gpu_us: 2.0,
    };
    let recording = v1::Recording {
        operators: vec![operator],
        notes: vec!["a note".to_owned()],
        timeline: Some(v1::Timeline {
            start_unix_ns: 1,
            names: vec!["step 1".to_owned()],
            tracks: vec![track],
        }),
        ..Default::default()
    };
    vec![recording.encode_to_vec()]
}
