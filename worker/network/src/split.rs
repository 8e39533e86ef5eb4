//! Where a network's backbone ends and its last layer begins.

use crate::description::{AUTOCAST, Call, Computation, Description, Value};

/// The calls before `first_call` are the backbone's. All that the others need of them is what `place` holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Split {
    /// Index of the first call that is not the backbone's.
    pub first_call: usize,
    /// Where the features are.
    pub place: usize,
}

impl Split {
    /// Where the last layer of `network` begins in one of its computations; dropout before it is its own. `None` if it has none, or needs more than one
    /// thing of what is before it.
    #[must_use]
    pub fn of(network: &Description, computation: &Computation) -> Option<Self> {
        let head = format!("{}.", network.head.as_ref()?);
        let is_own = |place: usize| {
            let input = computation.inputs.get(place).and_then(Option::as_ref);
            input.is_some_and(|name| name.starts_with(&head))
        };
        let reads_own = |index: &usize| {
            let mut found = false;
            computation.calls[*index].places(|place| found |= is_own(place));
            found
        };
        let last_layer = (0..computation.calls.len()).find(reads_own)?;
        let first_call = with_dropout(&computation.calls[..last_layer]);
        let place = needed(computation, first_call)?;
        has_gradients(&computation.calls[..first_call]).then_some(Self { first_call, place })
    }
}

/// Each call that may turn feature maps into features, and after which nothing else is needed of what came before; the last first.
#[must_use]
pub fn poolings(computation: &Computation) -> Vec<Split> {
    const POOLINGS: [&str; 6] = [
        "aten::adaptive_",
        "aten::avg_pool2d",
        "aten::mean",
        "aten::amax",
        "aten::flatten",
        "aten::reshape",
    ];
    /// Earlier ones are inside the backbone.
    const MOST: usize = 8;
    let is_pooling = |index: &usize| {
        POOLINGS
            .iter()
            .any(|name| computation.calls[*index].operator.starts_with(name))
    };
    let split = |first_call| {
        Some(Split {
            first_call,
            place: needed(computation, first_call)?,
        })
    };
    (0..computation.calls.len())
        .rev()
        .filter(is_pooling)
        .take(MOST)
        .filter_map(split)
        .collect()
}

/// Whether no `torch.no_grad()` is open after these calls. A run that began inside of one would
/// compute gradients there.
fn has_gradients(calls: &[Call]) -> bool {
    let switch = calls.iter().rfind(|call| call.operator == "grad::enable");
    switch.is_none_or(|call| call.values != [Value::Bool(false)])
}

/// Where the dropout at the end of `calls` begins, or their number if there is none. Entering a
/// region without autocast, with its cast to f32, does not separate it from the last layer.
fn with_dropout(calls: &[Call]) -> usize {
    let before = |end: usize, operators: &[&str]| {
        let is_other = |call: &Call| !operators.contains(&call.operator.as_str());
        calls[..end]
            .iter()
            .rposition(is_other)
            .map_or(0, |index| index + 1)
    };
    let entry = before(calls.len(), &[AUTOCAST, "aten::to.dtype"]);
    let enters_region = calls[entry..].iter().any(|call| call.operator == AUTOCAST);
    let end = if enters_region { entry } else { calls.len() };
    Some(before(end, &["aten::dropout"]))
        .filter(|first| *first < end)
        .unwrap_or(calls.len())
}

/// The one place that the calls from `first` on read of those before it.
fn needed(computation: &Computation, first: usize) -> Option<usize> {
    let is_before = |place: &usize| {
        let is_tensor = computation.inputs.get(*place).is_some_and(Option::is_some);
        !is_tensor && *place < computation.place(first)
    };
    let mut read = Vec::new();
    for call in &computation.calls[first..] {
        call.places(|place| read.push(place));
    }
    read.push(computation.output);
    read.retain(is_before);
    read.dedup();
    match read.as_slice() {
        [place] => Some(*place),
        _ => None,
    }
}
