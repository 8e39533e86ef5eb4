//! The table of the costliest operators, for `convoy profile` and `convoy replay --profile`.

use convoy_cli::display::plain_table;
use convoy_cli::formatting::{grouped, one_line, percent_roughly};
use convoy_status::OperatorCost;

/// Lists the first `rows` of `operators`, which are sorted by cost. Shares are of the time of all
/// operators.
pub(crate) fn operator_table(operators: &[OperatorCost], rows: usize) -> String {
    let on_gpu = operators.iter().any(|operator| operator.gpu_us > 0.0);
    let cost_us = |operator: &OperatorCost| match on_gpu {
        true => operator.gpu_us,
        false => operator.cpu_us,
    };
    let total_us: f64 = operators.iter().map(cost_us).sum();
    let time = if on_gpu { "GPU MS" } else { "CPU MS" };
    let mut table = plain_table(["OPERATOR", "CALLS", time, "SHARE"]);
    for operator in operators.iter().take(rows) {
        table.add_row([
            one_line(&operator.name),
            grouped(operator.calls),
            format!("{:.3}", cost_us(operator) / 1e3),
            percent_roughly(cost_us(operator) / total_us),
        ]);
    }
    table.to_string()
}
