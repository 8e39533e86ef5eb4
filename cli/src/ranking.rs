//! Whether the highest or the lowest value of a script's own metric is best. Only its author knows,
//! and a wrong default keeps the worst epoch.

use convoy_cli::formatting::printable;
use convoy_cli::settings::{Setting, has_key};
use convoy_common::best::{RankingMetric, direction_warning, is_reserved};
use convoy_common::spec::{BestIs, JobSpec};
use convoy_output::{eprint_line, print_line};

const LOWEST_WORDS: &str =
    "cer distance err error fid loss lpips mae mse nll perplexity ppl rmse wer";
const HIGHEST_WORDS: &str =
    "acc accuracy ap auc auroc bleu dice f1 iou map miou precision psnr recall ssim";
const NEGATING_WORDS: &str = "inv inverse minus neg negative";

/// The metric that ranks the epochs, if it is a script's own. `metrics` is empty if the script was
/// not checked.
pub(crate) fn own_metric<'a>(spec: &'a JobSpec, metrics: &'a [String]) -> Option<&'a str> {
    let name = spec.training.best_by.as_ref().or(metrics.first())?;
    (spec.python.is_some() && !is_reserved(name)).then_some(name)
}

/// The warning for a spec without `training.best_is`.
pub(crate) fn warning(spec: &JobSpec, metrics: &[String]) -> Option<String> {
    // A fork ranks as its parent did, and its spec leaves out defaults.
    let name = own_metric(spec, metrics).filter(|_| spec.fork.is_none())?;
    let warning = direction_warning(&spec.training, name, metrics);
    Some(format!("warning: {}", printable(&warning)))
}

/// Whether the text of a spec, with `settings`, has `training.best_is`.
pub(crate) fn has_direction(text: &str, settings: &[Setting]) -> bool {
    has_key(text, settings, "training", "best_is")
}

/// Says which way a script's own metric ranks the epochs, or asks for it.
pub(crate) fn print(spec: &JobSpec, text: &str, metrics: &[String]) {
    if !has_direction(text, &[]) {
        warning(spec, metrics).iter().for_each(eprint_line);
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
    // A loss is often named after a score, as `dice_loss` is.
    let is_loss = has_any("loss");
    let is_lowest = has_any(LOWEST_WORDS);
    let is_highest = has_any(HIGHEST_WORDS) && !is_loss;
    if has_any(NEGATING_WORDS) || is_lowest == is_highest {
        return None;
    }
    Some(if is_lowest {
        BestIs::Lowest
    } else {
        BestIs::Highest
    })
}

/// The words of `val_loss` or `MeanSquaredError`, in lower case.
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
