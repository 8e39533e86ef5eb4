use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_toml_files::scenario::Action;

use super::super::record::{ChaosRecord, InjectedFault};
use super::*;
use crate::timeline::StepCompletion;

#[test]
fn plot_has_lanes_bars_and_numbered_faults_and_escapes_text() {
    let at = |ms: u64| UnixMicros(ms * 1_000);
    let mut record = ChaosRecord::default();
    let worker = |state: &str| v1::JobView {
        generation: 1,
        workers: vec![v1::WorkerView {
            worker_id: 3,
            state: state.to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    };
    record.spans.observe_job(at(1_000), &worker("training"));
    record.spans.close_all(at(9_000));
    record.completions = (0..5_000)
        .map(|step| StepCompletion {
            at: at(1_000 + step),
            process: 0,
            group: 1,
            step,
        })
        .collect();
    record.injected.push(InjectedFault {
        at: at(3_000),
        confirmed_at: at(3_001),
        action: Action::Kill,
        subjects: vec![Subject::Worker(3)],
        done: vec!["<killed> & gone".to_owned()],
    });
    let recoveries = record.recoveries();
    let report = ChaosReport {
        scenario: "a \"name\"",
        seed: 0,
        job: &JobId::try_from("chaos-1".to_owned()).unwrap(),
        view: &worker("training"),
        record: &record,
        recoveries: &recoveries,
        weights: None,
        checks: &[],
    };
    let svg = draw(&report);
    for part in [
        "a &quot;name&quot;",
        "worker 3: trains in generation 1",
        "2.0 s  kill (0.00 s without a step): &lt;killed&gt; &amp; gone",
        "5,000",
        "prefers-color-scheme:dark",
    ] {
        assert!(svg.contains(part), "{part}:\n{svg}");
    }
    assert!(!svg.contains("<script"));
    assert!(svg.len() < 40_000, "{} bytes", svg.len());
}
