//! The scenario as a picture: progress, who did what when, and the faults. Plain SVG without scripts, for light and dark. Pure.

use std::fmt::Write;

use convoy_cli::formatting::{count, grouped, one_line};

use super::orders::Subject;
use super::report::Report;
use super::spans::{Doing, Span};
use crate::svg::Svg;
use crate::timeline::{Timeline, UnixMicros};

const WIDTH: f64 = 1_000.0;
/// Names of lanes stand left of the time.
const LEFT: f64 = 130.0;
const RIGHT: f64 = 20.0;
/// Below the title and the numbers of the faults.
const TOP: f64 = 92.0;
const STEPS_HEIGHT: f64 = 80.0;
const LANE: f64 = 24.0;
const BAR: f64 = 16.0;
const LINE: f64 = 18.0;
/// Points of the curve: more than the picture has room for.
const MAX_POINTS: usize = 800;
/// Between two points nothing happened if they are further apart.
const LEAST_PAUSE: f64 = 12.0;
/// A bar that is narrower has no room for its number.
const LEAST_NUMBERED: f64 = 22.0;
/// Letters of a line below the picture.
const MAX_LETTERS: usize = 145;

/// Between two marks of the time, in seconds.
const TICKS_S: [f64; 13] = [
    0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1_800.0, 3_600.0,
];
/// Marks of the time that fit.
const MAX_TICKS: f64 = 16.0;

/// Where a time lies.
#[derive(Clone, Copy)]
struct Scale {
    began: UnixMicros,
    seconds: f64,
}

impl Scale {
    fn of(report: &Report<'_>) -> Self {
        let began = report.began();
        let spans = report.record.spans.all().values().flatten();
        let ends = spans.filter_map(|span| span.to);
        let steps = report.record.completions.iter().map(|step| step.at);
        let seconds = ends.chain(steps).map(|end| end.seconds_after(began));
        Self {
            began,
            seconds: seconds.fold(1.0, f64::max),
        }
    }

    /// Never left of the beginning or right of the end.
    fn x(self, at: UnixMicros) -> f64 {
        self.x_of(at.seconds_after(self.began))
    }

    fn x_of(self, seconds: f64) -> f64 {
        let share = (seconds / self.seconds).clamp(0.0, 1.0);
        LEFT + share * (WIDTH - LEFT - RIGHT)
    }
}

/// Draws everything that the report holds.
pub(super) fn draw(report: &Report<'_>) -> String {
    let scale = Scale::of(report);
    let lanes: Vec<_> = report.record.spans.all().iter().collect();
    let lanes_top = TOP + STEPS_HEIGHT + 16.0;
    let bottom = lanes_top + lanes.len() as f64 * LANE;
    let mut svg = Svg::default();
    title(&mut svg, report);
    time(&mut svg, scale, bottom);
    steps(&mut svg, report, scale);
    for (place, (subject, spans)) in lanes.iter().enumerate() {
        lane(
            &mut svg,
            (subject, spans),
            lanes_top + place as f64 * LANE,
            scale,
        );
    }
    let subjects: Vec<&Subject> = lanes.iter().map(|(subject, _)| *subject).collect();
    faults(&mut svg, report, scale, (&subjects, lanes_top, bottom));
    let below = bottom + 40.0;
    legend(&mut svg, below);
    let height = fault_lines(&mut svg, report, below + 28.0);
    svg.finish(WIDTH, height)
}

fn title(svg: &mut Svg, report: &Report<'_>) {
    let verdict = match report.is_passed() {
        true => "all checks hold",
        false => "a check failed",
    };
    svg.text((16.0, 28.0), "title", report.scenario);
    let steps = report.record.completions.iter().map(|step| step.step + 1);
    let steps = steps.max().unwrap_or(0);
    let summary = format!(
        "{}, {}, {}: {verdict}",
        count(steps, "step"),
        count(report.view.generation, "generation"),
        count(report.record.caused.len() as u64, "fault"),
    );
    svg.text((16.0, 48.0), "quiet", &summary);
}

fn time(svg: &mut Svg, scale: Scale, bottom: f64) {
    let fits = |tick: &&f64| scale.seconds / **tick <= MAX_TICKS;
    let tick = TICKS_S.iter().find(fits).copied();
    let tick = tick.unwrap_or(scale.seconds / MAX_TICKS);
    let mut seconds = 0.0;
    while seconds <= scale.seconds {
        let x = scale.x_of(seconds);
        svg.line((x, TOP), (x, bottom), "grid");
        svg.text((x, bottom + 16.0), "quiet middle", &format!("{seconds} s"));
        seconds += tick;
    }
}

/// Completed steps over time; it falls where the job went back to a checkpoint.
fn steps(svg: &mut Svg, report: &Report<'_>, scale: Scale) {
    let timeline = Timeline::of(&report.record.completions);
    let all = timeline.steps();
    let most = all.iter().map(|step| step.step + 1).max().unwrap_or(1);
    let every = all.len().div_ceil(MAX_POINTS).max(1);
    let shown = all.iter().enumerate();
    let shown = shown.filter(|(place, _)| place % every == 0 || place + 1 == all.len());
    let mut points = String::new();
    let mut last = None;
    for (_, step) in shown {
        let share = (step.step + 1) as f64 / most as f64;
        let (x, y) = (scale.x(step.at), TOP + STEPS_HEIGHT * (1.0 - share));
        if let Some((last_x, last_y)) = last
            && x - last_x > LEAST_PAUSE
        {
            let _ = write!(points, "{x:.1},{last_y:.1} ");
        }
        let _ = write!(points, "{x:.1},{y:.1} ");
        last = Some((x, y));
    }
    svg.curve(points.trim_end());
    svg.text((16.0, TOP + 14.0), "", "steps");
    svg.text((LEFT - 8.0, TOP + 8.0), "quiet end", &grouped(most));
    svg.text((LEFT - 8.0, TOP + STEPS_HEIGHT), "quiet end", "0");
}

fn lane(svg: &mut Svg, (subject, spans): (&Subject, &[Span]), y: f64, scale: Scale) {
    svg.text((16.0, y + 13.0), "", &subject.to_string());
    for span in spans {
        let to = span.to.map_or(WIDTH - RIGHT, |to| scale.x(to));
        let from = scale.x(span.from);
        if to <= from {
            continue;
        }
        let (class, words) = style(span.doing);
        svg.bar(
            (from, y),
            (to - from, BAR),
            class,
            &format!("{subject}: {words}"),
        );
        if let Doing::Trains(generation) = span.doing
            && to - from >= LEAST_NUMBERED
        {
            let middle = (f64::midpoint(from, to), y + 12.0);
            svg.text(middle, "number middle", &generation.to_string());
        }
    }
}

/// Class and words of a bar. Generations next to each other differ.
fn style(doing: Doing) -> (&'static str, String) {
    match doing {
        Doing::Trains(generation) => {
            let class = match generation.is_multiple_of(2) {
                true => "even",
                false => "odd",
            };
            (class, format!("trains in generation {generation}"))
        }
        Doing::Joins => ("joins", "gets ready to join".to_owned()),
        Doing::Alive => ("alive", "alive".to_owned()),
        Doing::Drains => ("drains", "drains".to_owned()),
        Doing::Leads => ("leads", "leads".to_owned()),
        Doing::Follows => ("alive", "follows".to_owned()),
    }
}

/// A numbered line through everything for each fault, and a mark on whom it hit.
fn faults(
    svg: &mut Svg,
    report: &Report<'_>,
    scale: Scale,
    (subjects, lanes_top, bottom): (&[&Subject], f64, f64),
) {
    // Numbers that would cover each other stand in two rows.
    let mut last = [f64::MIN; 2];
    for (place, caused) in report.record.caused.iter().enumerate() {
        let x = scale.x(caused.at);
        let row = usize::from(x - last[0] < 18.0 && last[1] <= last[0]);
        last[row] = x;
        let y = TOP - 10.0 - 17.0 * row as f64;
        svg.line((x, y), (x, bottom), "fault");
        let hit = subjects.iter().enumerate();
        for (lane, _) in hit.filter(|(_, subject)| caused.subjects.contains(subject)) {
            svg.diamond((x, lanes_top + lane as f64 * LANE + BAR / 2.0));
        }
        svg.badge((x, y), &(place + 1).to_string());
    }
}

fn legend(svg: &mut Svg, y: f64) {
    let mut x = LEFT;
    for (class, words) in [
        ("odd", "trains, with its generation"),
        ("joins", "gets ready to join"),
        ("leads", "leads"),
        ("alive", "alive"),
        ("drains", "drains"),
    ] {
        svg.bar((x, y - 10.0), (12.0, 12.0), class, words);
        svg.text((x + 18.0, y), "quiet", words);
        x += 34.0 + 7.0 * words.len() as f64;
    }
}

/// What each number stands for; where the picture ends.
fn fault_lines(svg: &mut Svg, report: &Report<'_>, mut y: f64) -> f64 {
    for (place, (caused, recovery)) in report
        .record
        .caused
        .iter()
        .zip(report.recoveries)
        .enumerate()
    {
        let seconds = caused.at.seconds_after(report.began());
        let pause = recovery.seconds.map_or_else(String::new, |seconds| {
            format!(" ({seconds:.2} s without a step)")
        });
        let done = one_line(&caused.done.join("; "));
        let line = format!("{seconds:.1} s  {}{pause}: {done}", caused.action);
        let line: String = line.chars().take(MAX_LETTERS).collect();
        svg.badge((26.0, y - 4.0), &(place + 1).to_string());
        svg.text((44.0, y), "", &line);
        y += LINE;
    }
    y + 6.0
}

#[cfg(test)]
mod tests;
