use super::*;
use crate::spec::ElasticSpec;

const LIMIT_MS: u64 = 300_000;
const HOUR_MS: u64 = 3_600_000;

#[derive(Default)]
struct Worker {
    meter: PauseMeter,
    now_ms: u64,
}

impl Worker {
    fn after_steps(count: u32, ms: u64) -> Self {
        let mut worker = Self::default();
        for _ in 0..count {
            worker.run_task(Work::Step, ms);
        }
        worker
    }

    fn run_task(&mut self, work: Work, ms: u64) {
        self.meter.set_work(work, self.now_ms);
        self.now_ms += ms;
        self.meter.complete_task(self.now_ms);
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts {
            pauses: self.meter.pauses(),
            ..Timeouts::fixed(LIMIT_MS)
        }
    }

    fn timeout_ms(&self, work: Work) -> u64 {
        self.timeouts().for_work_ms(work, Moment::default())
    }
}

fn at(start: u64, step: u64) -> Moment {
    Moment { start, step }
}

#[test]
fn timeout_follows_the_longest_step_between_a_minimum_and_the_limit() {
    let timeout_ms = |steps, ms| Worker::after_steps(steps, ms).timeout_ms(Work::Step);
    assert_eq!(timeout_ms(2, 1_000), LIMIT_MS, "too few examples");
    assert_eq!(timeout_ms(3, 1_000), 10_000);
    assert_eq!(timeout_ms(3, 5_000), 40_000);
    assert_eq!(timeout_ms(3, 50_000), LIMIT_MS);
}

#[test]
fn each_work_has_the_limit_until_it_was_seen_and_teaches_no_other() {
    let mut worker = Worker::after_steps(5, 1_000);
    for work in [Work::Evaluation, Work::FirstBatch, Work::Compilation] {
        assert_eq!(worker.timeout_ms(work), LIMIT_MS);
        worker.run_task(work, 20_000);
        assert_eq!(worker.timeout_ms(work), 160_000);
    }
    worker.run_task(Work::Other, 20_000);
    assert_eq!(worker.timeout_ms(Work::Other), LIMIT_MS);
    assert_eq!(worker.timeout_ms(Work::Step), 10_000);
}

#[test]
fn profile_teaches_nothing_and_may_outlast_a_short_limit() {
    let mut worker = Worker::after_steps(5, 1_000);
    worker.run_task(Work::Profiling, 20_000);
    assert_eq!(worker.timeout_ms(Work::Step), 10_000);
    let timeout_ms = |limit_ms| Timeouts::fixed(limit_ms).for_work_ms(Work::Profiling, at(1, 5));
    assert_eq!(timeout_ms(5_000), MIN_PROFILING_MS);
    assert_eq!(timeout_ms(HOUR_MS), HOUR_MS);
}

#[test]
fn compilation_and_waiting_inside_a_step_are_not_its_pauses() {
    let mut worker = Worker::after_steps(5, 1_000);
    let meter = &mut worker.meter;
    meter.set_work(Work::Step, 5_000);
    meter.set_compiling(true, 5_500);
    assert_eq!(meter.work(), Work::Compilation);
    meter.set_compiling(false, 35_500);
    assert_eq!(meter.work(), Work::Step);
    meter.discard_pause(90_000);
    meter.complete_task(90_500);
    assert_eq!(worker.timeout_ms(Work::Step), 10_000);
    assert_eq!(worker.timeout_ms(Work::Compilation), 240_000);
}

#[test]
fn interrupted_evaluation_is_no_example() {
    let mut worker = Worker::default();
    worker.meter.set_work(Work::Evaluation, 0);
    worker.meter.record_progress(100);
    worker.meter.abandon_task(200);
    worker.run_task(Work::Step, 1_000);
    assert_eq!(worker.timeout_ms(Work::Evaluation), LIMIT_MS);
}

#[test]
fn alarm_gives_its_step_the_limit_and_doubles_later_timeouts_for_a_day() {
    let mut timeouts = Worker::after_steps(5, 1_000).timeouts();
    timeouts.alarms = Some(Alarms::after(None, at(1, 50), 0));
    assert_eq!(timeouts.for_work_ms(Work::Step, at(2, 40)), LIMIT_MS);
    assert_eq!(timeouts.for_work_ms(Work::Step, at(2, 50)), LIMIT_MS);
    assert_eq!(timeouts.for_work_ms(Work::Step, at(2, 51)), 20_000);

    let repeated = Alarms::after(timeouts.alarms, at(1, 50), 0);
    assert_eq!(Some(repeated), timeouts.alarms, "the same generation");
    timeouts.alarms = Some(Alarms::after(timeouts.alarms, at(2, 60), HOUR_MS));
    timeouts.unix_ms = 24 * HOUR_MS;
    assert_eq!(timeouts.for_work_ms(Work::Step, at(3, 61)), 40_000);
    timeouts.unix_ms = 25 * HOUR_MS;
    assert_eq!(timeouts.for_work_ms(Work::Step, at(3, 61)), 10_000);
}

#[test]
fn sudden_slowdown_causes_one_alarm_and_is_then_learned() {
    const SLOW_STEP_MS: u64 = 100_000;
    let mut worker = Worker::after_steps(5, 1_000);
    assert!(worker.timeout_ms(Work::Step) < SLOW_STEP_MS);
    let alarms = Some(Alarms::after(None, at(1, 5), 0));
    for step in 5..10 {
        let timeouts = Timeouts {
            alarms,
            ..worker.timeouts()
        };
        assert!(timeouts.for_work_ms(Work::Step, at(2, step)) > SLOW_STEP_MS);
        worker.run_task(Work::Step, SLOW_STEP_MS);
    }
}

#[test]
fn worker_is_overdue_after_its_learned_timeout_only_if_the_job_learns() {
    let mut worker = Worker::after_steps(5, 1_000);
    worker.meter.set_work(Work::Step, worker.now_ms);
    let is_overdue = |learn_timeouts, pause_ms: u64| {
        let elastic = ElasticSpec {
            learn_timeouts,
            ..ElasticSpec::default()
        };
        worker.meter.is_overdue(&elastic, worker.now_ms + pause_ms)
    };
    assert!(!is_overdue(true, 9_999));
    assert!(is_overdue(true, 10_000));
    assert!(!is_overdue(false, LIMIT_MS - 1));
    assert!(is_overdue(false, LIMIT_MS));
}

#[test]
fn any_number_of_alarms_leads_to_the_limit() {
    let mut timeouts = Worker::after_steps(5, u64::MAX / 8).timeouts();
    for start in 1..100 {
        timeouts.alarms = Some(Alarms::after(timeouts.alarms, at(start, 1), 0));
    }
    assert_eq!(timeouts.for_work_ms(Work::Step, at(100, 2)), LIMIT_MS);
}
