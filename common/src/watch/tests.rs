use super::*;
use crate::ids::WorkerId;
use crate::stacks::python::parse_dump;

const IN_BACKWARD: &str = "  File \"/lib/site-packages/torch/a.py\", line 3 in backward\n  \
    File \"/code/train.py\", line 9 in main\n";
const IN_SCRIPT: &str = "  File \"/code/train.py\", line 7 in main\n";
const IDLE: &str = "  File \"/lib/selectors.py\", line 1 in select\n";

fn rank(rank: u32, steps: u64, dump: &str) -> ProcessReport {
    ProcessReport {
        rank: Some(rank),
        steps,
        moves: steps,
        dump: dump.to_owned(),
        ..ProcessReport::default()
    }
}

#[test]
fn only_running_processes_with_steps_are_timed() {
    let before = WatchedSteps::default().updated(&[rank(0, 0, "")]);
    assert!(!before.is_stepping);
    let during = before.updated(&[rank(0, 7, ""), rank(1, 8, ""), rank(1, 0, "")]);
    assert_eq!((during.steps, during.is_stepping), (8, true));
    let after = during.updated(&[rank(0, 0, "")]);
    assert_eq!((after.steps, after.is_stepping), (8, false));
}

#[test]
fn equal_ranks_are_merged_and_the_one_that_keeps_them_waiting_comes_first() {
    let loader = ProcessReport {
        is_fork: true,
        ..rank(0, 0, IDLE)
    };
    let reports = [
        loader,
        rank(0, 5, IN_BACKWARD),
        rank(1, 5, IN_BACKWARD),
        rank(2, 5, IN_SCRIPT),
    ];
    let parse = |report: &ProcessReport| parse_dump(&report.dump, "/code", |_, _| None);
    let stacks = worker_stacks(reports.iter().map(|report| (report, parse(report))));
    let summaries = Vec::from_iter(stacks.iter().map(|stack| stack.summary(WorkerId(0))));
    assert_eq!(
        summaries,
        [
            "worker 0 is at train.py, line 7, in main (running rank 2, after step 5)",
            "worker 0 is at train.py, line 9, in main (running ranks 0, 1, after step 5)",
            "a loader of worker 0 is at /lib/selectors.py, line 1, in select (serving rank 0)",
        ]
    );
}

#[test]
fn slow_steps_are_shown_in_seconds() {
    assert_eq!(describe_steps(9, Some(2.5)), "step 9, 2.5 steps/s");
    assert_eq!(describe_steps(9, Some(0.25)), "step 9, 4.0 s/step");
}
