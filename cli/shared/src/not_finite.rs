//! Warnings about training steps that were skipped because they produced NaN or infinite values.

use convoy_proto::v1;

use crate::formatting::{count, grouped, one_line};

/// Returns one line per distinct problem. Steps with the same cause, layer and source line count as
/// one problem, unless they are caused by different bad samples.
#[must_use]
pub fn warnings(steps: &[v1::NotFiniteStep]) -> Vec<String> {
    let is_alike = |one: &v1::NotFiniteStep, other: &v1::NotFiniteStep| {
        (&one.cause, &one.layer, &one.source) == (&other.cause, &other.layer, &other.source)
            && (one.cause != "bad_sample" || one.samples == other.samples)
    };
    let new = steps.iter().enumerate().filter(|(index, step)| {
        let mut earlier = steps[..*index].iter();
        !earlier.any(|earlier| is_alike(earlier, step))
    });
    Vec::from_iter(new.map(|(_, step)| format!("warning: {}", one_line(&step.text))))
}

/// The warnings to print when a job ends. A job with skipped steps still succeeds, but it may have
/// learned nothing.
#[must_use]
pub fn final_warnings(view: &v1::JobView) -> Vec<String> {
    let explained = warnings(&view.not_finite_steps);
    let Some(progress) = view.progress.as_ref().filter(|known| known.skipped > 0) else {
        return explained;
    };
    let steps = progress.position.map_or(0, |position| position.step);
    let guess = match explained.is_empty() {
        true => {
            "; training may be diverging. Try a lower optimizer.learning_rate, a higher \
             schedule.warmup_epochs, or setting optimizer.clip_norm. For a Python script, lower \
             its learning rate or set python.clip_norm"
        }
        false => "",
    };
    let total = format!(
        "warning: {} of {} changed no weights, because gradients were not finite{guess}",
        grouped(progress.skipped),
        count(steps, "step"),
    );
    [total].into_iter().chain(explained).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(step: u64, cause: &str, index: u64) -> v1::NotFiniteStep {
        v1::NotFiniteStep {
            step,
            cause: cause.to_owned(),
            samples: vec![v1::FailingSample { index, file: None }],
            text: format!("step {step}\u{1b}"),
            ..Default::default()
        }
    }

    #[test]
    fn each_bad_sample_is_named_once_and_divergence_once_in_all() {
        let steps = [
            step(1, "bad_sample", 7),
            step(2, "bad_sample", 8),
            step(3, "bad_sample", 7),
            step(4, "diverged", 1),
            step(5, "diverged", 2),
        ];
        let expected = [1, 2, 4].map(|step| format!("warning: step {step}\u{fffd}"));
        assert_eq!(warnings(&steps), expected);
    }

    #[test]
    fn final_warning_guesses_only_without_an_explanation() {
        let mut view = v1::JobView::default();
        assert!(final_warnings(&view).is_empty());
        view.progress = Some(v1::Progress {
            position: Some(v1::Position {
                step: 2_000,
                ..Default::default()
            }),
            skipped: 1_900,
            ..Default::default()
        });
        let total =
            "warning: 1,900 of 2,000 steps changed no weights, because gradients were not finite";
        let guess = final_warnings(&view).concat();
        assert!(guess.starts_with(total) && guess.contains("may be diverging"));
        view.not_finite_steps.push(step(1, "bad_sample", 7));
        assert_eq!(final_warnings(&view), [total, "warning: step 1\u{fffd}"]);
    }
}
