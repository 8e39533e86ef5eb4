//! Measures what false alarms of learned timeouts cost a job that never hangs. It runs the real
//! meter and rule over whole days, which is too long for a simulated cluster.
//!
//! Every alarm is charged the worst case: all workers are replaced, and the job repeats everything
//! since its last checkpoint.

use convoy_common::hangs::{Alarms, Moment, PauseMeter, Timeouts, Work};
use harness::random::Random;

const LIMIT_MS: u64 = 300_000;
const JOB_MS: u64 = 24 * 3_600_000;
const RESTART_MS: u64 = 60_000;
/// As in the specs that `convoy new` writes.
const CHECKPOINT_PERIOD_MS: u64 = 600_000;
const STEPS_PER_EPOCH: u64 = 2_000;
const EVALUATION_BATCHES: u32 = 300;
/// One in this many steps compiles again.
const STEPS_PER_COMPILATION: u64 = 5_000;

/// The distribution of a step's time.
#[derive(Clone, Copy, Debug)]
enum Steps {
    /// At least a second, with an infinite variance.
    Pareto,
    /// A median of a second; one in a thousand takes over 20 s.
    LogNormal,
    /// A second, but one in 5,000 waits for a file server, for a time with an infinite variance.
    RareStalls,
}

struct Job {
    random: Random,
    steps: Steps,
    meter: PauseMeter,
    alarms: Option<Alarms>,
    moment: Moment,
    now_ms: u64,
    /// The step and time of the last checkpoint, or of the last restart from it.
    saved: (u64, u64),
    lost_ms: u64,
    alarm_count: u64,
}

impl Job {
    fn run(seed: u64, steps: Steps) -> Self {
        let mut job = Self {
            random: Random::new(seed),
            steps,
            meter: PauseMeter::default(),
            alarms: None,
            moment: Moment { start: 1, step: 0 },
            now_ms: 0,
            saved: (0, 0),
            lost_ms: 0,
            alarm_count: 0,
        };
        while job.now_ms < JOB_MS {
            if job.step().is_none() {
                job.restart();
            } else if job.now_ms - job.saved.1 >= CHECKPOINT_PERIOD_MS {
                job.saved = (job.moment.step, job.now_ms);
            }
        }
        job
    }

    /// One step, and the evaluation that may follow it. `None` after an alarm.
    fn step(&mut self) -> Option<()> {
        let is_first = self.moment.step.is_multiple_of(STEPS_PER_EPOCH);
        let (work, ms) = match is_first {
            true => (Work::FirstBatch, self.log_normal(8_000.0, 0.7)),
            false => (Work::Step, self.step_ms()),
        };
        self.meter.set_work(work, self.now_ms);
        if self.moment.step == 0 || self.random.below(STEPS_PER_COMPILATION) == 0 {
            self.meter.set_compiling(true, self.now_ms);
            let ms = self.log_normal(30_000.0, 0.7);
            self.pause(ms)?;
            self.meter.set_compiling(false, self.now_ms);
        }
        self.pause(ms)?;
        self.meter.complete_task(self.now_ms);
        self.moment.step += 1;
        if self.moment.step.is_multiple_of(STEPS_PER_EPOCH) {
            self.evaluate()?;
        }
        Some(())
    }

    /// Several minutes of batches, and then one long call that computes the metrics.
    fn evaluate(&mut self) -> Option<()> {
        self.meter.set_work(Work::Evaluation, self.now_ms);
        for _ in 0..EVALUATION_BATCHES {
            let ms = self.step_ms();
            self.pause(ms)?;
        }
        let ms = self.log_normal(20_000.0, 0.7);
        self.pause(ms)?;
        self.meter.complete_task(self.now_ms);
        Some(())
    }

    /// Lets `ms` pass without progress. `None` if a learned timeout expires meanwhile.
    fn pause(&mut self, ms: f64) -> Option<()> {
        // A longer pause would be a hang with fixed timeouts too.
        let ms = (ms as u64).min(LIMIT_MS - 1);
        let timeouts = Timeouts {
            pauses: self.meter.pauses(),
            alarms: self.alarms,
            unix_ms: self.now_ms,
            ..Timeouts::fixed(LIMIT_MS)
        };
        let timeout_ms = timeouts.for_work_ms(self.meter.work(), self.moment);
        self.now_ms += ms.min(timeout_ms);
        (ms < timeout_ms).then(|| self.meter.record_progress(self.now_ms))
    }

    fn restart(&mut self) {
        self.alarms = Some(Alarms::after(self.alarms, self.moment, self.now_ms));
        self.alarm_count += 1;
        self.now_ms += RESTART_MS;
        self.meter.abandon_task(self.now_ms);
        self.meter.set_compiling(false, self.now_ms);
        let (step, saved_ms) = self.saved;
        self.lost_ms += self.now_ms - saved_ms;
        self.saved = (step, self.now_ms);
        let start = self.moment.start + 1;
        self.moment = Moment { start, step };
    }

    fn step_ms(&mut self) -> f64 {
        match self.steps {
            Steps::Pareto => self.pareto(1_000.0),
            Steps::LogNormal => self.log_normal(1_000.0, 1.0),
            Steps::RareStalls if self.random.below(5_000) == 0 => self.pareto(2_000.0),
            Steps::RareStalls => 1_000.0,
        }
    }

    /// In (0, 1].
    fn uniform(&mut self) -> f64 {
        ((self.random.draw() >> 11) + 1) as f64 / (1_u64 << 53) as f64
    }

    /// With a tail of index 2.
    fn pareto(&mut self, min: f64) -> f64 {
        min / self.uniform().sqrt()
    }

    /// By the Box-Muller transform.
    fn log_normal(&mut self, median: f64, sigma: f64) -> f64 {
        let radius = (-2.0 * self.uniform().ln()).sqrt();
        let normal = radius * (std::f64::consts::TAU * self.uniform()).cos();
        median * (sigma * normal).exp()
    }
}

fn check(jobs: u64) {
    let mut all_alarms = 0;
    for steps in [Steps::Pareto, Steps::LogNormal, Steps::RareStalls] {
        let (mut lost_ms, mut alarms) = (0, 0);
        for seed in 0..jobs {
            let job = Job::run(seed, steps);
            lost_ms += job.lost_ms;
            alarms += job.alarm_count;
        }
        let percent = 100.0 * lost_ms as f64 / (jobs * JOB_MS) as f64;
        println!("{steps:?}: {alarms} false alarms in {jobs} days cost {percent:.4} % of the time");
        assert!(percent < 0.1, "{steps:?}: {percent} %");
        all_alarms += alarms;
    }
    assert!(all_alarms > 0, "the tails are too light to show anything");
}

#[test]
fn false_alarms_cost_less_than_a_thousandth_of_the_time() {
    check(30);
}

#[test]
#[ignore = "simulates eight years"]
fn long_false_alarms_cost_less_than_a_thousandth_of_the_time() {
    check(1_000);
}
