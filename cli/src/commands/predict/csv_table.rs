//! CSV output that is safe to open in a spreadsheet.

use convoy_output::print_line;

pub(in crate::commands) struct CsvTable(csv::Writer<Vec<u8>>);

impl CsvTable {
    pub(in crate::commands) fn new<const N: usize>(columns: [&str; N]) -> anyhow::Result<Self> {
        let mut writer = csv::Writer::from_writer(Vec::new());
        writer.write_record(columns)?;
        Ok(Self(writer))
    }

    /// Appends text cells, then numbers. Only text is escaped, so negative numbers stay numeric.
    pub(in crate::commands) fn add_row<const N: usize>(
        &mut self,
        cells: [String; N],
        numbers: &[Option<f64>],
    ) -> anyhow::Result<()> {
        let numbers = numbers
            .iter()
            .map(|number| number.map_or_else(String::new, |number| number.to_string()));
        Ok(self
            .0
            .write_record(cells.map(escape_formula).into_iter().chain(numbers))?)
    }

    pub(in crate::commands) fn print(self) -> anyhow::Result<()> {
        let bytes = self.0.into_inner()?;
        print_line(String::from_utf8_lossy(&bytes).trim_end_matches('\n'));
        Ok(())
    }
}

/// Escapes a cell that a spreadsheet would evaluate as a formula.
fn escape_formula(cell: String) -> String {
    match cell.starts_with(['=', '+', '-', '@', '\t', '\r']) {
        true => format!("'{cell}"),
        false => cell,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_and_quotes_in_names_are_escaped() {
        let mut table = CsvTable::new(["file_name", "label"]).unwrap();
        let cells = ["=1+1.jpg", "a \"red, round\" one"].map(str::to_owned);
        table.add_row(cells, &[]).unwrap();
        let bytes = table.0.into_inner().unwrap();
        let expected = "file_name,label\n'=1+1.jpg,\"a \"\"red, round\"\" one\"\n";
        assert_eq!(String::from_utf8(bytes).unwrap(), expected);
    }
}
