//! Collects a job's curves from its workers' reports, and records them in the replicated log now
//! and then, so that they outlive this leader.

use convoy_common::ids::{Generation, StepIndex};
use convoy_common::logged_values::{LoggedValue, MAX_REPORTED_VALUES};
use convoy_state_machine::Command;
use convoy_state_machine::curve::{CurvePoint, JobCurves, Point, ValuePoint};
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::limits::{MAX_CURVE_POINTS, MAX_ENDED_CURVE_POINTS};
use convoy_state_machine::records::Progress;
use convoy_state_machine::time::MonotonicTime;

use super::JobContext;
use crate::config::ms;

/// A record takes many times the space of a progress report, so a long job gets one this rarely.
const MAX_RECORD_PERIOD_MS: u64 = 60_000;
/// A young job gets one sooner: when its steps have grown by this fraction.
const GROWTH_DIVISOR: u64 = 10;

/// The steps with the lowest and highest values between a worker's progress reports.
#[derive(Clone, Debug)]
pub(crate) struct Extremes {
    pub(crate) generation: Generation,
    /// These have no time and no throughput.
    pub(crate) losses: Vec<CurvePoint>,
    pub(crate) values: Vec<LoggedValue>,
}

/// The job's recorded curves, continued by the reports that this leader has received.
#[derive(Debug)]
pub(super) struct LiveCurves {
    curves: JobCurves,
    has_unrecorded_points: bool,
    recorded_at: MonotonicTime,
    recorded_step: StepIndex,
}

impl LiveCurves {
    pub(super) fn new(cx: &JobContext<'_>) -> Self {
        let curves = JobCurves::from_job(cx.job);
        Self {
            has_unrecorded_points: false,
            recorded_at: cx.now,
            recorded_step: last_step(&curves),
            curves,
        }
    }

    pub(super) fn curves(&self) -> &JobCurves {
        &self.curves
    }

    pub(super) fn has_unrecorded_points(&self) -> bool {
        self.has_unrecorded_points
    }

    /// Adds the job's newest step. Points after it were rolled back, and are dropped.
    pub(super) fn add_progress(&mut self, progress: &Progress, unix_ms: u64) {
        let step = progress.position.step;
        truncate_after(&mut self.curves.points, step);
        for points in self.curves.values.values_mut() {
            truncate_after(points, step);
        }
        let point = CurvePoint::from_progress(progress, unix_ms);
        insert(&mut self.curves.points, point);
        self.add_values(&progress.values);
    }

    pub(super) fn add_extremes(&mut self, extremes: &Extremes) {
        let points = &mut self.curves.points;
        for extreme in &extremes.losses {
            // The report that followed the step has about its time and its throughput.
            let next = points.partition_point(|point| point.step < extreme.step);
            let Some(neighbour) = points.get(next).or(points.last()) else {
                continue;
            };
            let point = CurvePoint {
                unix_ms: neighbour.unix_ms,
                images_per_second: neighbour.images_per_second,
                ..*extreme
            };
            insert(points, point);
        }
        self.add_values(&extremes.values);
    }

    /// Adds the values of a report, and thins the curves if that report has made one too long.
    fn add_values(&mut self, values: &[LoggedValue]) {
        let curves = &mut self.curves.values;
        for logged in values {
            if curves.len() < MAX_REPORTED_VALUES || curves.contains_key(&logged.name) {
                let points = curves.entry(logged.name.clone()).or_default();
                insert(points, ValuePoint(logged.step, logged.value as f32));
            }
        }
        let longest = curves.values().map(Vec::len).max().unwrap_or(0);
        if longest.max(self.curves.points.len()) > MAX_CURVE_POINTS {
            self.curves.thin(MAX_CURVE_POINTS / 2);
        }
        self.has_unrecorded_points = true;
    }

    /// Proposes the curves at a limited rate, and at once when the job has stopped training.
    pub(super) fn record(&mut self, cx: &mut JobContext<'_>) {
        let waited_ms = cx.now.ms_since(self.recorded_at);
        let new_steps = last_step(&self.curves).0.abs_diff(self.recorded_step.0);
        let has_grown = new_steps >= self.recorded_step.0 / GROWTH_DIVISOR;
        let period_ms = match has_grown {
            true => ms(cx.timings.progress_period),
            false => MAX_RECORD_PERIOD_MS,
        };
        if waited_ms >= period_ms || cx.job.phase != JobPhase::Training {
            self.record_now(cx);
        }
    }

    pub(super) fn record_now(&mut self, cx: &mut JobContext<'_>) {
        let has_news = std::mem::take(&mut self.has_unrecorded_points);
        if !has_news {
            return;
        }
        self.recorded_at = cx.now;
        self.recorded_step = last_step(&self.curves);
        let mut curves = self.curves.clone();
        // This leaves capacity for the points that each record of progress appends.
        curves.thin(MAX_ENDED_CURVE_POINTS);
        let job = cx.job.id.clone();
        cx.propose(Command::RecordCurves { job, curves });
    }
}

fn last_step(curves: &JobCurves) -> StepIndex {
    curves.points.last().map_or(StepIndex(0), Point::step)
}

fn truncate_after<P: Point>(points: &mut Vec<P>, step: StepIndex) {
    points.truncate(points.partition_point(|point| point.step() <= step));
}

/// Inserts `point` in the order of steps, or replaces the point of its step.
fn insert<P: Point>(points: &mut Vec<P>, point: P) {
    match points.binary_search_by_key(&point.step(), Point::step) {
        Ok(index) => points[index] = point,
        Err(index) => points.insert(index, point),
    }
}
