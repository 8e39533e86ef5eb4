//! The SVG plot of `convoy bench scaling`: one panel for throughput and one for the phases of a
//! step, each with a bar per worker count.

use convoy_cli::formatting::{grouped, percent_roughly, rate};
use convoy_testbed::svg::Svg;

use super::{PARTS, ScalingPoint};

const PANEL_SIZE: (f64, f64) = (380.0, 220.0);
const MARGIN: f64 = 40.0;
/// The y coordinate on which the bars stand.
const BASELINE: f64 = 100.0 + PANEL_SIZE.1;
/// The CSS class that colours each of [`PARTS`]. The classes are shared with the chaos timeline and
/// named after their use there; only their colours matter here.
const PART_CLASSES: [&str; PARTS.len()] = ["joins", "even", "odd", "mark", "leads"];

pub(super) fn draw(points: &[ScalingPoint], name: &str) -> String {
    let mut svg = Svg::default();
    svg.text((MARGIN, 30.0), "title", name);
    let (left, right) = (MARGIN, 2.0 * MARGIN + PANEL_SIZE.0);
    let column = PANEL_SIZE.0 / points.len() as f64;
    let width = (0.6 * column).min(60.0);
    draw_frame(&mut svg, [left, right]);
    // The throughput that perfect scaling would give.
    let linear = |point: &ScalingPoint| point.images_per_second / point.efficiency;
    let step_ms = |point: &ScalingPoint| point.parts_ms.iter().sum::<f64>();
    let max_over = |value: &dyn Fn(&ScalingPoint) -> f64| {
        points.iter().map(value).fold(f64::MIN_POSITIVE, f64::max)
    };
    let px_per_image = PANEL_SIZE.1 / max_over(&|point| linear(point).max(point.images_per_second));
    let px_per_ms = PANEL_SIZE.1 / max_over(&step_ms);
    for (index, point) in points.iter().enumerate() {
        let [rate_x, parts_x] = [left, right].map(|x| x + column * (index as f64 + 0.5));
        // Draws a bar whose bottom is `offset` pixels above the baseline.
        let mut bar = |center_x: f64, (offset, height): (f64, f64), class: &str, tooltip: &str| {
            svg.bar(
                (center_x - width / 2.0, BASELINE - offset - height),
                (width, height),
                class,
                tooltip,
            );
        };
        let (ideal, actual) = (
            linear(point) * px_per_image,
            point.images_per_second * px_per_image,
        );
        // The measured bar is drawn over the grey one for perfect scaling.
        bar(rate_x, (0.0, ideal), "alive", &rate(linear(point)));
        bar(rate_x, (0.0, actual), "odd", &rate(point.images_per_second));
        let mut offset = 0.0;
        for ((ms, class), part) in point.parts_ms.iter().zip(PART_CLASSES).zip(PARTS) {
            bar(
                parts_x,
                (offset, ms * px_per_ms),
                class,
                &format!("{part}: {ms:.2} ms"),
            );
            offset += ms * px_per_ms;
        }
        let top = BASELINE - ideal.max(actual);
        svg.text(
            (rate_x, top - 20.0),
            "middle",
            &grouped(point.images_per_second.round() as u64),
        );
        svg.text(
            (rate_x, top - 6.0),
            "quiet middle",
            &percent_roughly(point.efficiency),
        );
        svg.text(
            (parts_x, BASELINE - offset - 6.0),
            "middle",
            &format!("{:.1}", step_ms(point)),
        );
        for x in [rate_x, parts_x] {
            svg.text((x, BASELINE + 16.0), "middle", &point.workers.to_string());
        }
    }
    svg.finish(right + PANEL_SIZE.0 + MARGIN, BASELINE + 80.0)
}

/// Draws titles, axes and the legend for panels at the x offsets `left` and `right`.
fn draw_frame(svg: &mut Svg, [left, right]: [f64; 2]) {
    let titles = [
        "images per second and efficiency; grey is linear scaling",
        "parts of a step, ms",
    ];
    for (x, title) in [left, right].into_iter().zip(titles) {
        svg.text((x, 60.0), "", title);
        svg.line((x, BASELINE), (x + PANEL_SIZE.0, BASELINE), "grid");
        svg.text(
            (x + PANEL_SIZE.0 / 2.0, BASELINE + 34.0),
            "quiet middle",
            "workers",
        );
    }
    for (index, (part, class)) in PARTS.into_iter().zip(PART_CLASSES).enumerate() {
        let x = right + 80.0 * index as f64;
        svg.bar((x, BASELINE + 48.0), (10.0, 10.0), class, part);
        svg.text((x + 13.0, BASELINE + 57.0), "", part);
    }
}
