//! Two panels with a column for each number of workers: images a second, and the parts of a step.

use convoy_cli::formatting::{grouped, percent_roughly, rate};

use super::{PARTS, Point};
use crate::svg::Svg;

const PANEL: (f64, f64) = (380.0, 220.0);
const MARGIN: f64 = 40.0;
const BASELINE: f64 = 100.0 + PANEL.1;
/// For each of [`PARTS`].
const COLOURS: [&str; PARTS.len()] = ["joins", "even", "odd", "mark", "leads"];

pub(super) fn draw(points: &[Point], name: &str) -> String {
    let mut svg = Svg::default();
    svg.text((MARGIN, 30.0), "title", name);
    let (left, right) = (MARGIN, 2.0 * MARGIN + PANEL.0);
    let column = PANEL.0 / points.len() as f64;
    let width = (0.6 * column).min(60.0);
    draw_frame(&mut svg, [left, right]);
    let linear = |point: &Point| point.images_per_second / point.efficiency;
    let step_ms = |point: &Point| point.parts_ms.iter().sum::<f64>();
    let most =
        |value: &dyn Fn(&Point) -> f64| points.iter().map(value).fold(f64::MIN_POSITIVE, f64::max);
    let per_image = PANEL.1 / most(&|point| linear(point).max(point.images_per_second));
    let per_ms = PANEL.1 / most(&step_ms);
    for (index, point) in points.iter().enumerate() {
        let [rates, parts] = [left, right].map(|x| x + column * (index as f64 + 0.5));
        let mut bar = |middle: f64, (from, height): (f64, f64), class: &str, hint: &str| {
            svg.bar(
                (middle - width / 2.0, BASELINE - from - height),
                (width, height),
                class,
                hint,
            );
        };
        let (ideal, reached) = (
            linear(point) * per_image,
            point.images_per_second * per_image,
        );
        bar(rates, (0.0, ideal), "alive", &rate(linear(point)));
        bar(rates, (0.0, reached), "odd", &rate(point.images_per_second));
        let mut from = 0.0;
        for ((ms, class), part) in point.parts_ms.iter().zip(COLOURS).zip(PARTS) {
            bar(
                parts,
                (from, ms * per_ms),
                class,
                &format!("{part}: {ms:.2} ms"),
            );
            from += ms * per_ms;
        }
        let top = BASELINE - ideal.max(reached);
        svg.text(
            (rates, top - 20.0),
            "middle",
            &grouped(point.images_per_second.round() as u64),
        );
        svg.text(
            (rates, top - 6.0),
            "quiet middle",
            &percent_roughly(point.efficiency),
        );
        svg.text(
            (parts, BASELINE - from - 6.0),
            "middle",
            &format!("{:.1}", step_ms(point)),
        );
        for x in [rates, parts] {
            svg.text((x, BASELINE + 16.0), "middle", &point.workers.to_string());
        }
    }
    svg.finish(right + PANEL.0 + MARGIN, BASELINE + 80.0)
}

/// Titles, axes and the legend, for panels that begin at these two positions.
fn draw_frame(svg: &mut Svg, [left, right]: [f64; 2]) {
    let titles = [
        "images a second and efficiency; grey is linear scaling",
        "parts of a step, ms",
    ];
    for (x, title) in [left, right].into_iter().zip(titles) {
        svg.text((x, 60.0), "", title);
        svg.line((x, BASELINE), (x + PANEL.0, BASELINE), "grid");
        svg.text(
            (x + PANEL.0 / 2.0, BASELINE + 34.0),
            "quiet middle",
            "workers",
        );
    }
    for (index, (part, class)) in PARTS.into_iter().zip(COLOURS).enumerate() {
        let x = right + 80.0 * index as f64;
        svg.bar((x, BASELINE + 48.0), (10.0, 10.0), class, part);
        svg.text((x + 13.0, BASELINE + 57.0), "", part);
    }
}
