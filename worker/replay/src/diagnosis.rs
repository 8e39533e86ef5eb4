//! Explains why a step produced a NaN or infinity. From the observations of one recomputed data
//! shard (part of the batch), it finds the operation at fault, picks the likely cause, and words a
//! summary and a fix for the user.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::inspection::{
    LargestValue, MAX_FAILING_SAMPLES, Operation, SampleDescription, ShardFailure, ShardInspection,
};

/// Larger inputs count as bad data. Normalised images and pixel coordinates stay far below this,
/// while markers of missing data, such as -3.4e38, lie above.
const MAX_PLAUSIBLE_INPUT: f64 = 1e9;
/// Larger weights suggest divergence. The weights of trained networks stay below about 100.
const MAX_PLAUSIBLE_WEIGHT: f64 = 300.0;
/// At this weight magnitude, even a single failing sample is attributed to divergence.
const DIVERGED_WEIGHT: f64 = 1e5;
/// Larger activations also suggest divergence: in a deep network, plausible weights can still
/// multiply up to an overflow.
const MAX_PLAUSIBLE_ACTIVATION: f64 = 1e12;

/// The operations with which attention masks are applied.
const MASKING: [&str; 4] = ["add", "masked_fill", "where", "baddbmm"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// A few samples fail on their own, and the others are finite.
    BadSample,
    /// The weights have grown so large that ordinary samples overflow.
    Diverged,
    /// An operation fails on many samples, or only on a whole shard, with plausible weights.
    Operation,
    /// The shard is finite when it is computed again.
    NotReproduced,
}

impl Cause {
    /// The name used in JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Self::BadSample => "bad_sample",
            Self::Diverged => "diverged",
            Self::Operation => "operation",
            Self::NotReproduced => "not_reproduced",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Diagnosis {
    pub step: u64,
    pub cause: Cause,
    /// Samples that fail on their own. Unless the cause is `BadSample`, at most one is listed.
    pub samples: Vec<SampleDescription>,
    /// The layer in or after which the first NaN or infinity arises.
    pub layer: Option<String>,
    /// The line of the user's code.
    pub source: Option<String>,
    /// One sentence that states the cause, the samples, the layer and the source line.
    pub summary: String,
    /// The suggested fix.
    pub hint: String,
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (step, summary, hint) = (self.step, &self.summary, &self.hint);
        write!(f, "step {step} is not finite: {summary}. To fix it, {hint}")
    }
}

/// The operation at which a shard stops being finite.
struct Origin<'a> {
    operation: &'a Operation,
    is_backward: bool,
    /// The largest absolute value that an operation before it returned.
    largest_before: f64,
}

impl Diagnosis {
    /// For a shard whose loss was not finite in `step`, but is finite now.
    pub fn not_reproduced(step: u64) -> Self {
        Self {
            step,
            cause: Cause::NotReproduced,
            samples: Vec::new(),
            layer: None,
            source: None,
            summary: "the NaN or infinity did not recur when the step was recomputed".to_owned(),
            hint: "test this node's hardware, and look for randomness that Convoy does not seed"
                .to_owned(),
        }
    }

    /// Diagnoses a recomputed shard. Returns `None` if its results are finite.
    pub fn from_shard(step: u64, shard: &ShardInspection) -> Option<Self> {
        let failure = shard.failure.as_ref()?;
        let origin = find_origin(&shard.operations, failure);
        let cause = find_cause(failure, origin.as_ref(), shard.samples.len());
        let listed = match cause {
            Cause::BadSample => MAX_FAILING_SAMPLES,
            Cause::Diverged | Cause::Operation | Cause::NotReproduced => 1,
        };
        let failing = failure.failing_rows.iter().take(listed);
        let samples = failing.filter_map(|row| shard.samples.get(*row));
        let samples = Vec::from_iter(samples.map(|sample| SampleDescription {
            picture: None,
            ..sample.description.clone()
        }));
        let operation = origin.as_ref().map(|origin| origin.operation);
        // A buffer's layer is its name without the last part: `bn1` for `bn1.running_var`.
        let buffer_layer = || Some(failure.bad_buffer.as_ref()?.rsplit_once('.')?.0.to_owned());
        let (what, place) = (
            describe_cause(cause, failure, &samples),
            describe_origin(origin.as_ref(), failure),
        );
        Some(Self {
            step,
            cause,
            layer: operation.map(|one| one.layer.clone()).or_else(buffer_layer),
            source: operation.and_then(|one| one.source.clone()),
            summary: format!("{what}{place}"),
            hint: hint(cause, failure, origin.as_ref()),
            samples,
        })
    }
}

/// Traces a non-finite loss back to the operation where it began. Taking the first non-finite value
/// of the pass would be wrong, since that may be harmless, like a mask's minus infinity.
fn find_origin<'a>(operations: &'a [Operation], failure: &ShardFailure) -> Option<Origin<'a>> {
    let is_bad = |index: &usize| {
        operations
            .get(*index)
            .is_some_and(Operation::has_bad_output)
    };
    // The earliest operation with a non-finite output among those that operation `index` reads.
    let earlier = |index: &usize| {
        let reads = operations[*index].reads.iter().copied();
        reads.filter(|read| read < index).filter(is_bad).min()
    };
    // The operations with non-finite outputs that lead to the loss, from the loss backwards.
    let chain = Vec::from_iter(std::iter::successors(
        failure.bad_loss.filter(is_bad),
        earlier,
    ));
    let has_nan = |one: &Operation| one.output.is_some_and(|size| size.largest.is_nan());
    // A mask's infinity is meant to reach a softmax, which fails only on a fully masked row. In
    // that case, blame the softmax and not the mask.
    let is_mask = |index: &usize| {
        MASKING.contains(&operations[*index].name.trim_end_matches('_'))
            && !has_nan(&operations[*index])
    };
    let is_empty_row =
        |index: &&usize| is_softmax(&operations[**index].name) && chain.last().is_some_and(is_mask);
    // Since the chain runs backwards, `rfind` and `last` give its earliest operations. The origin
    // in the forward pass is the start of the chain, except for the softmax case above.
    let first_with_nan = chain.iter().rfind(|index| has_nan(&operations[**index]));
    let forward = first_with_nan
        .filter(is_empty_row)
        .or(chain.last())
        .copied();
    // If the loss is finite but an input is bad, blame the first operation that returned a NaN. An
    // activation may have turned that NaN into zeros, so that only the gradients show it.
    let first_nan = operations.iter().position(has_nan);
    let forward = forward.or(first_nan.filter(|_| has_bad_input(failure)));
    // Otherwise blame the first bad gradient, which is last in the list because the backward pass
    // runs in reverse. If a buffer is bad, it failed before any gradient, so no operation is
    // blamed.
    let backward = operations.iter().rposition(|one| one.has_bad_backward);
    let index = forward.or(backward.filter(|_| failure.bad_buffer.is_none()))?;
    let before = operations[..index].iter().filter_map(|one| one.output);
    let before = before.map(|size| size.largest).filter(|x| x.is_finite());
    Some(Origin {
        operation: &operations[index],
        is_backward: forward.is_none(),
        largest_before: before.fold(0.0, f64::max),
    })
}

fn is_softmax(operation: &str) -> bool {
    operation.contains("softmax") || operation.contains("attention")
}

fn exceeds(value: f64, limit: f64) -> bool {
    value.is_nan() || value > limit
}

fn implausible(inputs: &[(String, f64)]) -> impl Iterator<Item = &(String, f64)> {
    inputs
        .iter()
        .filter(|(_, value)| exceeds(*value, MAX_PLAUSIBLE_INPUT))
}

/// Finds an implausible input of the failing row. An input that is implausible in other rows too is
/// taken as intended, like a mask or a missing target.
fn bad_input(failure: &ShardFailure) -> Option<LargestValue> {
    // Digits after the first index of a name may be row numbers, so drop them before comparing.
    let path = |name: &str| match name.split_once("][") {
        Some((first, rest)) => first.to_owned() + &rest.replace(|c: char| c.is_ascii_digit(), ""),
        None => name.to_owned(),
    };
    let usual = Vec::from_iter(implausible(&failure.other_inputs).map(|(name, _)| path(name)));
    let own = implausible(&failure.failing_inputs).filter(|(name, _)| !usual.contains(&path(name)));
    let own = Vec::from_iter(own.cloned());
    (!own.is_empty()).then(|| LargestValue::among(own))
}

fn has_bad_input(failure: &ShardFailure) -> bool {
    bad_input(failure).is_some()
}

/// Picks the likely cause. A few failing samples point to bad data, huge weights or activations to
/// divergence, and anything else to the operation itself.
fn find_cause(failure: &ShardFailure, origin: Option<&Origin<'_>>, rows: usize) -> Cause {
    let failing = failure.failing_rows.len();
    // "Few" means that the search for failing rows stayed below its limit, and that some row did
    // not fail. `max(2)` also admits the only row of a one-row shard.
    let are_few = failing > 0 && failing < MAX_FAILING_SAMPLES.min(rows.max(2));
    // If other rows of the shard are fine, it takes much larger weights to blame divergence.
    let weight_limit = if are_few && rows > 1 {
        DIVERGED_WEIGHT
    } else {
        MAX_PLAUSIBLE_WEIGHT
    };
    let has_large_weights = exceeds(failure.largest_weight.value, weight_limit);
    let has_exploded = origin.is_some_and(|one| one.largest_before > MAX_PLAUSIBLE_ACTIVATION);
    if are_few && has_bad_input(failure) {
        Cause::BadSample
    } else if has_large_weights || (has_exploded && !are_few) {
        Cause::Diverged
    } else if are_few {
        Cause::BadSample
    } else {
        Cause::Operation
    }
}

fn describe_cause(cause: Cause, failure: &ShardFailure, samples: &[SampleDescription]) -> String {
    let name = |sample: &SampleDescription| match &sample.file {
        Some(file) => format!("{file} (sample {})", sample.index),
        None => format!("sample {}", sample.index),
    };
    let names = Vec::from_iter(samples.iter().map(name)).join(" and ");
    let example = match samples {
        [] => String::new(),
        [..] => format!(", such as {names}"),
    };
    let weight = &failure.largest_weight;
    match (cause, bad_input(failure)) {
        (Cause::BadSample, Some(LargestValue { name, value })) => {
            let size = if value.is_finite() {
                "a value of magnitude "
            } else {
                ""
            };
            format!("bad data in {names}: {name} contains {size}{value:.1e}")
        }
        (Cause::BadSample, None) => {
            format!(
                "the model gives NaN or infinity on {names}, but not on the other \
                 samples of that data shard"
            )
        }
        (Cause::Diverged, _) if !weight.value.is_finite() => {
            format!(
                "an earlier update left NaN or infinite values in {}",
                weight.name
            )
        }
        (Cause::Diverged, _) => format!(
            "the weights have diverged ({} reaches {:.1e}) and overflow on ordinary samples{example}",
            weight.name, weight.value
        ),
        (Cause::Operation | Cause::NotReproduced, _) if samples.is_empty() => {
            "a data shard gives NaN or infinity as a batch, but none of its samples does \
             individually"
                .to_owned()
        }
        (Cause::Operation | Cause::NotReproduced, _) => {
            let mut inputs = failure.failing_inputs.iter();
            let with_nan = inputs.find(|(_, value)| value.is_nan());
            let note = with_nan
                .map(|(name, _)| format!(" (the input {name} has a NaN, which may be intended)"));
            format!(
                "the code gives NaN or infinity on many samples{example}{}",
                note.unwrap_or_default()
            )
        }
    }
}

fn describe_origin(origin: Option<&Origin<'_>>, failure: &ShardFailure) -> String {
    let Some(origin) = origin else {
        let buffer = |name| format!("; the first non-finite value is in the buffer {name}");
        return failure.bad_buffer.as_ref().map(buffer).unwrap_or_default();
    };
    let Operation {
        name,
        layer,
        follows_layer,
        source,
        ..
    } = origin.operation;
    let value = if origin.is_backward {
        "gradient"
    } else {
        "output"
    };
    let relation = if *follows_layer { "after" } else { "in" };
    let line = source.as_ref().map(|line| format!(", at {line}"));
    format!(
        "; the first non-finite {value} comes from {name} {relation} {layer}{}",
        line.unwrap_or_default()
    )
}

fn hint(cause: Cause, failure: &ShardFailure, origin: Option<&Origin<'_>>) -> String {
    let guard = origin.and_then(|origin| guard_for(&origin.operation.name));
    let general = match failure.is_f16 {
        true => "set training.precision = \"bf16\", since f16 overflows above 65,504",
        false => "clamp the operation's inputs to their valid range",
    };
    let guard = guard.unwrap_or(general);
    match cause {
        Cause::BadSample if has_bad_input(failure) => {
            "repair or remove the sample, or the transform that makes such values".to_owned()
        }
        Cause::BadSample => format!("check the sample and its annotation, or {guard}"),
        Cause::Diverged if !failure.largest_weight.value.is_finite() => {
            "check the optimizer's epsilon and learning rate, and go back to an earlier checkpoint"
                .to_owned()
        }
        Cause::Diverged => "go back to an earlier checkpoint and use a lower learning rate, a \
                            warm-up or gradient clipping"
            .to_owned(),
        Cause::Operation | Cause::NotReproduced => guard.to_owned(),
    }
}

/// How to keep an operation finite, for those that commonly fail.
fn guard_for(operation: &str) -> Option<&'static str> {
    Some(match operation.trim_end_matches('_') {
        "log" | "log2" | "log10" | "log1p" | "xlogy" => {
            "clamp the argument of the logarithm above 0, or use log_softmax"
        }
        "sqrt" | "rsqrt" | "pow" | "std" => {
            "clamp the input of the root or power to a small positive minimum, even where torch.where discards the result"
        }
        "div" | "reciprocal" => "add an epsilon to the divisor",
        "mean" | "nll_loss" => {
            "avoid taking the mean of an empty tensor, as when all targets are ignored"
        }
        name if is_softmax(name) => "leave at least one entry of each row unmasked",
        "exp" | "expm1" => "clamp the exponent, or use logsumexp or softplus",
        "acos" | "asin" | "atanh" => {
            "clamp the argument so that it stays strictly between -1 and 1"
        }
        _ => return None,
    })
}
