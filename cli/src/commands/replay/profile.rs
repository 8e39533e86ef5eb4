//! The output of `convoy replay --profile`: the time that each PyTorch operator took in the step.

use std::path::PathBuf;

use convoy_cli::display::plain_table;
use convoy_cli::formatting::{grouped, one_line, percent_roughly};
use convoy_replay::protocol::OperatorCost;
use serde::Serialize;

const MAX_LISTED_OPERATORS: usize = 15;

#[derive(Serialize)]
pub(super) struct Profile {
    trace: PathBuf,
    /// Sorted by time, most expensive first.
    operators: Vec<OperatorCost>,
    #[serde(skip)]
    on_gpu: bool,
}

impl Profile {
    pub(super) fn new(trace: PathBuf, operators: Vec<OperatorCost>) -> Self {
        let mut profile = Self {
            trace,
            on_gpu: operators.iter().any(|operator| operator.gpu_us > 0.0),
            operators: Vec::new(),
        };
        let mut operators = operators;
        operators.sort_by(|a, b| profile.cost_us(b).total_cmp(&profile.cost_us(a)));
        profile.operators = operators;
        profile
    }

    pub(super) fn text(&self) -> String {
        let total_us: f64 = self.operators.iter().map(|one| self.cost_us(one)).sum();
        let time = if self.on_gpu { "GPU MS" } else { "CPU MS" };
        let mut table = plain_table(["OPERATOR", "CALLS", time, "SHARE"]);
        for operator in self.operators.iter().take(MAX_LISTED_OPERATORS) {
            let cost_us = self.cost_us(operator);
            table.add_row([
                one_line(&operator.name),
                grouped(operator.calls),
                format!("{:.3}", cost_us / 1e3),
                percent_roughly(cost_us / total_us),
            ]);
        }
        let trace = self.trace.display();
        format!(
            "most expensive operators by self time, over all data shards\n{table}\n\n\
             trace: {trace}; open it in Perfetto"
        )
    }

    fn cost_us(&self, operator: &OperatorCost) -> f64 {
        if self.on_gpu {
            operator.gpu_us
        } else {
            operator.cpu_us
        }
    }
}
