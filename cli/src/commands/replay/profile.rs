//! The output of `convoy replay --profile`: the time that each PyTorch operator took in the step.

use std::path::PathBuf;

use convoy_replay::protocol;
use convoy_status::OperatorCost;
use serde::Serialize;

use crate::operator_table::operator_table;

const MAX_LISTED_OPERATORS: usize = 15;

#[derive(Serialize)]
pub(super) struct Profile {
    trace: PathBuf,
    /// Sorted by time, most expensive first.
    operators: Vec<OperatorCost>,
}

impl Profile {
    pub(super) fn new(trace: PathBuf, operators: Vec<protocol::OperatorCost>) -> Self {
        let convert = |operator: protocol::OperatorCost| OperatorCost {
            name: operator.name,
            calls: operator.calls,
            cpu_us: operator.cpu_us,
            gpu_us: operator.gpu_us,
        };
        let operators = operators.into_iter().map(convert).collect();
        Self { trace, operators }
    }

    pub(super) fn text(&self) -> String {
        let table = operator_table(&self.operators, MAX_LISTED_OPERATORS);
        let trace = self.trace.display();
        format!(
            "most expensive operators by self time, over all data shards\n{table}\n\n\
             trace: {trace}; open it in Perfetto"
        )
    }
}
