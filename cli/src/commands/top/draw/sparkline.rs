//! Sparklines of step times for `convoy top`, one character per value.

const BARS: [char; 8] = [
    '\u{2581}', '\u{2582}', '\u{2583}', '\u{2584}', '\u{2585}', '\u{2586}', '\u{2587}', '\u{2588}',
];

/// Draws the newest `width` values on a scale from 0 to `max`. All workers share one scale, so that
/// their bars are comparable.
pub(super) fn bars<'a>(
    times: impl DoubleEndedIterator<Item = &'a f64>,
    max: f64,
    width: usize,
) -> String {
    let bar = |time: &f64| {
        // The cast saturates, and NaN becomes the lowest bar.
        let height = (time / max * BARS.len() as f64).ceil() as usize;
        BARS[height.clamp(1, BARS.len()) - 1]
    };
    let newest_first: Vec<char> = times.rev().take(width).map(bar).collect();
    newest_first.into_iter().rev().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_times_are_drawn_and_the_longest_is_the_highest() {
        let times = [8.0, 0.0, 1.0, 4.0, 8.0];
        assert_eq!(
            bars(times.iter(), 8.0, 4),
            "\u{2581}\u{2581}\u{2584}\u{2588}"
        );
        assert_eq!(bars([0.0].iter(), 0.0, 4), "\u{2581}");
    }
}
