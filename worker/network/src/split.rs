//! Finds the point in a graph where the backbone ends and the last layer (the head) begins.
//!
//! A graph is a list of operator calls. A *value index* numbers its inputs, then the calls'
//! results.

use crate::description::{AUTOCAST, Call, Computation, NetworkDescription, Value};

/// A cut through a graph: the calls from `first_call` on need only one value from the backbone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackboneSplit {
    /// Index of the first call after the backbone.
    pub first_call: usize,
    /// Value index of the backbone's output.
    pub features_index: usize,
}

impl BackboneSplit {
    /// Splits `computation` before the network's last layer and any dropout that precedes it.
    /// `None` if there is no last layer, or it needs more than one value from the backbone.
    #[must_use]
    pub fn find(network: &NetworkDescription, computation: &Computation) -> Option<Self> {
        let head = format!("{}.", network.head.as_ref()?);
        let is_head_tensor = |value_index: usize| {
            let input = computation.inputs.get(value_index).and_then(Option::as_ref);
            input.is_some_and(|name| name.starts_with(&head))
        };
        let reads_head_tensor = |index: &usize| {
            let mut found = false;
            computation.calls[*index]
                .for_each_ref(|value_index| found |= is_head_tensor(value_index));
            found
        };
        let last_layer = (0..computation.calls.len()).find(reads_head_tensor)?;
        let first_call = trailing_dropout_start(&computation.calls[..last_layer]);
        let features_index = single_live_value(computation, first_call)?;
        is_grad_enabled(&computation.calls[..first_call]).then_some(Self {
            first_call,
            features_index,
        })
    }
}

/// The valid splits before calls that may pool feature maps into features, last first.
#[must_use]
pub fn pooling_splits(computation: &Computation) -> Vec<BackboneSplit> {
    const POOLINGS: [&str; 6] = [
        "aten::adaptive_",
        "aten::avg_pool2d",
        "aten::mean",
        "aten::amax",
        "aten::flatten",
        "aten::reshape",
    ];
    /// Earlier pooling calls are inside the backbone.
    const MAX_CANDIDATES: usize = 8;
    let is_pooling = |index: &usize| {
        POOLINGS
            .iter()
            .any(|name| computation.calls[*index].operator.starts_with(name))
    };
    let split = |first_call| {
        Some(BackboneSplit {
            first_call,
            features_index: single_live_value(computation, first_call)?,
        })
    };
    (0..computation.calls.len())
        .rev()
        .filter(is_pooling)
        .take(MAX_CANDIDATES)
        .filter_map(split)
        .collect()
}

/// Whether no `torch.no_grad()` block is open after these calls. Starting execution inside such a
/// block would wrongly compute gradients there.
fn is_grad_enabled(calls: &[Call]) -> bool {
    let switch = calls.iter().rfind(|call| call.operator == "grad::enable");
    switch.is_none_or(|call| call.values != [Value::Bool(false)])
}

/// Index at which the trailing dropout in `calls` starts, or `calls.len()` if there is none. If the
/// last layer runs without autocast, the autocast switch and a cast to f32 come between the dropout
/// and that layer; they are skipped.
fn trailing_dropout_start(calls: &[Call]) -> usize {
    // Where the unbroken run of `operators` that ends at `end` starts.
    let run_start = |end: usize, operators: &[&str]| {
        let is_other = |call: &Call| !operators.contains(&call.operator.as_str());
        calls[..end]
            .iter()
            .rposition(is_other)
            .map_or(0, |index| index + 1)
    };
    let casts_start = run_start(calls.len(), &[AUTOCAST, "aten::to.dtype"]);
    let switches_autocast = calls[casts_start..]
        .iter()
        .any(|call| call.operator == AUTOCAST);
    let end = if switches_autocast {
        casts_start
    } else {
        calls.len()
    };
    let first_dropout = run_start(end, &["aten::dropout"]);
    if first_dropout < end {
        first_dropout
    } else {
        calls.len()
    }
}

/// The only earlier value that the calls from `first` on read, not counting the network's tensors.
/// `None` unless there is exactly one.
fn single_live_value(computation: &Computation, first: usize) -> Option<usize> {
    let is_earlier_activation = |value_index: &usize| {
        let is_tensor = computation
            .inputs
            .get(*value_index)
            .is_some_and(Option::is_some);
        !is_tensor && *value_index < computation.result_index(first)
    };
    let mut read = Vec::new();
    for call in &computation.calls[first..] {
        call.for_each_ref(|value_index| read.push(value_index));
    }
    read.push(computation.output);
    read.retain(is_earlier_activation);
    // Without sorting, this still leaves one element exactly if all are equal.
    read.dedup();
    match read.as_slice() {
        [value_index] => Some(*value_index),
        _ => None,
    }
}
