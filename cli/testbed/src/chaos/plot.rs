//! Draws the timeline of a chaos run: training progress, a lane per worker, node and coordinator,
//! and the faults. The SVG has no scripts and supports light and dark themes. Does no I/O.

use std::fmt::Write;

use convoy_cli::formatting::{count, grouped, one_line};

use super::report::ChaosReport;
use super::spans::{Activity, Span};
use super::targeting::Subject;
use crate::svg::Svg;
use crate::timeline::{UnixMicros, group_steps, step_count};

const WIDTH: f64 = 1_000.0;
/// Space for the lane labels.
const LEFT_MARGIN: f64 = 130.0;
const RIGHT_MARGIN: f64 = 20.0;
/// Space for the title and the fault numbers.
const TOP_MARGIN: f64 = 92.0;
const STEPS_HEIGHT: f64 = 80.0;
const LANE_HEIGHT: f64 = 24.0;
const BAR_HEIGHT: f64 = 16.0;
/// The distance between two fault captions.
const LINE_HEIGHT: f64 = 18.0;
/// The progress curve is downsampled to about one point per pixel.
const MAX_POINTS: usize = 800;
/// A wider gap between two points is drawn flat, as a stall.
const MIN_STALL_WIDTH: f64 = 12.0;
/// A narrower bar can't fit its generation number.
const MIN_LABELLED_WIDTH: f64 = 22.0;
const MAX_CAPTION_CHARS: usize = 145;

/// The x coordinate of the title and the lane labels.
const LABEL_X: f64 = 16.0;
/// Fault numbers that are closer together than this overlap.
const BADGE_WIDTH: f64 = 18.0;
const BADGE_ROW_HEIGHT: f64 = 17.0;
/// An estimate, for spacing the legend.
const CHAR_WIDTH: f64 = 7.0;

/// Candidate tick intervals for the time axis.
const TICKS_S: [f64; 13] = [
    0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1_800.0, 3_600.0,
];
const MAX_TICKS: f64 = 16.0;

/// Maps times to x coordinates.
#[derive(Clone, Copy)]
struct TimeScale {
    start: UnixMicros,
    /// The length of the time axis.
    seconds: f64,
}

impl TimeScale {
    fn from_report(report: &ChaosReport<'_>) -> Self {
        let start = report.start_time();
        let spans = report.record.spans.by_subject().values().flatten();
        let ends = spans.filter_map(|span| span.to);
        let steps = report.record.completions.iter().map(|step| step.at);
        let seconds = ends.chain(steps).map(|end| end.seconds_after(start));
        Self {
            start,
            seconds: seconds.fold(1.0, f64::max),
        }
    }

    /// Clamped to the plot area.
    fn x(self, at: UnixMicros) -> f64 {
        self.x_at_seconds(at.seconds_after(self.start))
    }

    fn x_at_seconds(self, seconds: f64) -> f64 {
        let fraction = (seconds / self.seconds).clamp(0.0, 1.0);
        LEFT_MARGIN + fraction * (WIDTH - LEFT_MARGIN - RIGHT_MARGIN)
    }
}

/// Renders the report as an SVG document.
pub(super) fn draw(report: &ChaosReport<'_>) -> String {
    let scale = TimeScale::from_report(report);
    let lanes: Vec<_> = report.record.spans.by_subject().iter().collect();
    let lanes_top = TOP_MARGIN + STEPS_HEIGHT + 16.0;
    let bottom = lanes_top + lanes.len() as f64 * LANE_HEIGHT;
    let mut svg = Svg::default();
    draw_title(&mut svg, report);
    draw_time_axis(&mut svg, scale, bottom);
    draw_steps(&mut svg, report, scale);
    for (index, (subject, spans)) in lanes.iter().enumerate() {
        let y = lanes_top + index as f64 * LANE_HEIGHT;
        draw_lane(&mut svg, subject, spans, y, scale);
    }
    let subjects: Vec<&Subject> = lanes.iter().map(|(subject, _)| *subject).collect();
    draw_fault_markers(&mut svg, report, scale, &subjects, lanes_top, bottom);
    let legend_y = bottom + 40.0;
    draw_legend(&mut svg, legend_y);
    let height = draw_fault_captions(&mut svg, report, legend_y + 28.0);
    svg.finish(WIDTH, height)
}

fn draw_title(svg: &mut Svg, report: &ChaosReport<'_>) {
    let verdict = match report.has_passed() {
        true => "all checks passed",
        false => "a check failed",
    };
    svg.text((LABEL_X, 28.0), "title", report.scenario);
    let steps = step_count(&report.record.completions);
    let summary = format!(
        "{}, {}, {}: {verdict}",
        count(steps, "step"),
        count(report.view.generation, "generation"),
        count(report.record.injected.len() as u64, "fault"),
    );
    svg.text((LABEL_X, 48.0), "quiet", &summary);
}

fn draw_time_axis(svg: &mut Svg, scale: TimeScale, bottom: f64) {
    let fits = |tick: &&f64| scale.seconds / **tick <= MAX_TICKS;
    let tick = TICKS_S.iter().find(fits).copied();
    let tick = tick.unwrap_or(scale.seconds / MAX_TICKS);
    let mut seconds = 0.0;
    while seconds <= scale.seconds {
        let x = scale.x_at_seconds(seconds);
        svg.line((x, TOP_MARGIN), (x, bottom), "grid");
        svg.text((x, bottom + 16.0), "quiet middle", &format!("{seconds} s"));
        seconds += tick;
    }
}

/// Draws completed steps over time; the curve drops where the job rolled back to a checkpoint.
fn draw_steps(svg: &mut Svg, report: &ChaosReport<'_>, scale: TimeScale) {
    let completed = group_steps(&report.record.completions);
    let max_step = completed
        .iter()
        .map(|step| step.step + 1)
        .max()
        .unwrap_or(1);
    // Keep every `stride`-th step, and the last.
    let stride = completed.len().div_ceil(MAX_POINTS).max(1);
    let sampled = completed.iter().enumerate();
    let sampled = sampled.filter(|(index, _)| index % stride == 0 || index + 1 == completed.len());
    let mut points = String::new();
    let mut last = None;
    for (_, step) in sampled {
        let fraction = (step.step + 1) as f64 / max_step as f64;
        let (x, y) = (
            scale.x(step.at),
            TOP_MARGIN + STEPS_HEIGHT * (1.0 - fraction),
        );
        if let Some((last_x, last_y)) = last
            && x - last_x > MIN_STALL_WIDTH
        {
            // Add a corner at the old height, so that the stall is flat rather than a slope.
            let _ = write!(points, "{x:.1},{last_y:.1} ");
        }
        let _ = write!(points, "{x:.1},{y:.1} ");
        last = Some((x, y));
    }
    svg.curve(points.trim_end());
    svg.text((LABEL_X, TOP_MARGIN + 14.0), "", "steps");
    svg.text(
        (LEFT_MARGIN - 8.0, TOP_MARGIN + 8.0),
        "quiet end",
        &grouped(max_step),
    );
    svg.text(
        (LEFT_MARGIN - 8.0, TOP_MARGIN + STEPS_HEIGHT),
        "quiet end",
        "0",
    );
}

fn draw_lane(svg: &mut Svg, subject: &Subject, spans: &[Span], y: f64, scale: TimeScale) {
    svg.text((LABEL_X, y + 13.0), "", &subject.to_string());
    for span in spans {
        let to = span.to.map_or(WIDTH - RIGHT_MARGIN, |to| scale.x(to));
        let from = scale.x(span.from);
        if to <= from {
            continue;
        }
        let (class, label) = bar_style(span.activity);
        svg.bar(
            (from, y),
            (to - from, BAR_HEIGHT),
            class,
            &format!("{subject}: {label}"),
        );
        if let Activity::Trains(generation) = span.activity
            && to - from >= MIN_LABELLED_WIDTH
        {
            let middle = (f64::midpoint(from, to), y + 12.0);
            svg.text(middle, "number middle", &generation.to_string());
        }
    }
}

/// The CSS class and label of a bar. Consecutive generations alternate colours.
fn bar_style(activity: Activity) -> (&'static str, String) {
    match activity {
        Activity::Trains(generation) => {
            let class = match generation.is_multiple_of(2) {
                true => "even",
                false => "odd",
            };
            (class, format!("trains in generation {generation}"))
        }
        Activity::Joins => ("joins", "gets ready to join".to_owned()),
        Activity::Alive => ("alive", "alive".to_owned()),
        Activity::Drains => ("drains", "drains".to_owned()),
        Activity::Leads => ("leads", "leads".to_owned()),
        Activity::Follows => ("alive", "follows".to_owned()),
    }
}

/// Draws a numbered vertical line for each fault, with a diamond on each affected lane.
fn draw_fault_markers(
    svg: &mut Svg,
    report: &ChaosReport<'_>,
    scale: TimeScale,
    subjects: &[&Subject],
    lanes_top: f64,
    bottom: f64,
) {
    // The numbers have two rows. One that would overlap its neighbour in row 0 goes into row 1,
    // unless that row was used more recently.
    let mut last_x_by_row = [f64::MIN; 2];
    for (index, injected) in report.record.injected.iter().enumerate() {
        let x = scale.x(injected.at);
        let overlaps = x - last_x_by_row[0] < BADGE_WIDTH;
        let last_was_in_row_0 = last_x_by_row[1] <= last_x_by_row[0];
        let row = usize::from(overlaps && last_was_in_row_0);
        last_x_by_row[row] = x;
        let y = TOP_MARGIN - 10.0 - BADGE_ROW_HEIGHT * row as f64;
        svg.line((x, y), (x, bottom), "fault");
        let lanes = subjects.iter().enumerate();
        for (lane, _) in lanes.filter(|(_, subject)| injected.subjects.contains(subject)) {
            svg.diamond((x, lanes_top + lane as f64 * LANE_HEIGHT + BAR_HEIGHT / 2.0));
        }
        svg.badge((x, y), &(index + 1).to_string());
    }
}

fn draw_legend(svg: &mut Svg, y: f64) {
    let mut x = LEFT_MARGIN;
    for (class, label) in [
        ("odd", "trains, with its generation"),
        ("joins", "gets ready to join"),
        ("leads", "leads"),
        ("alive", "alive"),
        ("drains", "drains"),
    ] {
        svg.bar((x, y - 10.0), (12.0, 12.0), class, label);
        svg.text((x + 18.0, y), "quiet", label);
        x += 34.0 + CHAR_WIDTH * label.len() as f64;
    }
}

/// Describes each numbered fault below the plot, and returns the total image height.
fn draw_fault_captions(svg: &mut Svg, report: &ChaosReport<'_>, mut y: f64) -> f64 {
    let faults = report.record.injected.iter().zip(report.recoveries);
    for (index, (injected, recovery)) in faults.enumerate() {
        let seconds = injected.at.seconds_after(report.start_time());
        let pause = recovery.seconds.map_or_else(String::new, |seconds| {
            format!(" ({seconds:.2} s without a step)")
        });
        let description = one_line(&injected.done.join("; "));
        let line = format!("{seconds:.1} s  {}{pause}: {description}", injected.action);
        let line: String = line.chars().take(MAX_CAPTION_CHARS).collect();
        svg.badge((26.0, y - 4.0), &(index + 1).to_string());
        svg.text((44.0, y), "", &line);
        y += LINE_HEIGHT;
    }
    y + 6.0
}

#[cfg(test)]
mod tests;
