//! Helps users to set `training.best_is`, which says whether the highest or the lowest value of a
//! script's custom metric is best. Only the script's author knows this, and a wrong default would
//! keep the worst epoch. So this module warns if the key is missing, and guesses a value from the
//! metric's name.

use convoy_cli::failure::emit;
use convoy_cli::formatting::printable;
use convoy_cli::settings::{Setting, has_key};
use convoy_common::best::{RankingMetric, direction_warning, is_reserved};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::spec::{BestIs, JobSpec};
use convoy_output::print_line;

const LOWEST_WORDS: &str =
    "cer distance err error fid loss lpips mae mse nll perplexity ppl rmse wer";
const HIGHEST_WORDS: &str =
    "acc accuracy ap auc auroc bleu dice f1 iou map miou precision psnr recall ssim";
const NEGATING_WORDS: &str = "inv inverse minus neg negative";

/// Returns the metric that ranks the epochs, if the script defines it rather than Convoy. `metrics`
/// holds the script's metric names, and is empty if the script was not checked.
pub(crate) fn own_metric<'a>(spec: &'a JobSpec, metrics: &'a [String]) -> Option<&'a str> {
    let name = spec.training.best_by.as_ref().or(metrics.first())?;
    (spec.python.is_some() && !is_reserved(name)).then_some(name)
}

/// The warning for a spec without `training.best_is`.
pub(crate) fn warning(spec: &JobSpec, metrics: &[String]) -> Option<Diagnostic> {
    // Don't warn about a fork: it ranks epochs as its parent job did, and its spec omits keys that
    // have their default value.
    let name = own_metric(spec, metrics).filter(|_| spec.fork.is_none())?;
    Some(direction_warning(&spec.training, &printable(name), metrics))
}

/// Whether `training.best_is` is set, in the spec's `text` or in the `--set` flags in `settings`.
pub(crate) fn has_direction(text: &str, settings: &[Setting]) -> bool {
    has_key(text, settings, "training", "best_is")
}

/// Prints whether the highest or the lowest value of a script's metric is best, or a warning if the
/// spec does not say.
pub(crate) fn print(spec: &JobSpec, text: &str, metrics: &[String]) {
    if !has_direction(text, &[]) {
        warning(spec, metrics).iter().for_each(emit);
    } else if own_metric(spec, metrics).is_some()
        && let Ok(ranking) = RankingMetric::from_spec(&spec.training, metrics)
    {
        let source = if ranking.direction == spec.training.best_is {
            "training.best_is"
        } else {
            "training.best_is does not apply to this metric"
        };
        print_line(format_args!(
            "best epoch: the one with the {} {} ({source})",
            ranking.direction.name(),
            printable(&ranking.metric)
        ));
    }
}

/// The direction that the metric's name implies, if it is unambiguous.
pub(crate) fn guess(name: &str) -> Option<BestIs> {
    let words = words(name);
    let has_any = |known: &str| {
        known
            .split(' ')
            .any(|word| words.iter().any(|own| own == word))
    };
    // A loss is often named after a score, as in `dice_loss`, but lower is still better.
    let is_loss = has_any("loss");
    let is_lowest = has_any(LOWEST_WORDS);
    let is_highest = has_any(HIGHEST_WORDS) && !is_loss;
    // Make no guess if the name is negated, or has words of both kinds or of neither.
    if has_any(NEGATING_WORDS) || is_lowest == is_highest {
        return None;
    }
    Some(if is_lowest {
        BestIs::Lowest
    } else {
        BestIs::Highest
    })
}

/// Splits a name such as `val_loss` or `MeanSquaredError` into lowercase words.
fn words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut previous = ' ';
    for symbol in name.chars() {
        if symbol.is_uppercase() && !previous.is_uppercase() {
            spaced.push(' ');
        }
        spaced.push(symbol.to_ascii_lowercase());
        previous = symbol;
    }
    let words = spaced.split(|symbol: char| !symbol.is_alphanumeric());
    words.map(str::to_owned).collect()
}
