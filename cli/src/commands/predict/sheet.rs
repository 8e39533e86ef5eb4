//! Results as CSV, for spreadsheets.

use convoy_output::print_line;

/// Lines of a table.
pub(in crate::commands) struct Sheet(csv::Writer<Vec<u8>>);

impl Sheet {
    pub(in crate::commands) fn new<const N: usize>(columns: [&str; N]) -> anyhow::Result<Self> {
        let mut writer = csv::Writer::from_writer(Vec::new());
        writer.write_record(columns)?;
        Ok(Self(writer))
    }

    /// Numbers stay numbers, also negative ones.
    pub(in crate::commands) fn line<const N: usize>(
        &mut self,
        cells: [String; N],
        numbers: &[Option<f64>],
    ) -> anyhow::Result<()> {
        let numbers = numbers
            .iter()
            .map(|number| number.map_or_else(String::new, |number| number.to_string()));
        Ok(self
            .0
            .write_record(cells.map(text).into_iter().chain(numbers))?)
    }

    pub(in crate::commands) fn print(self) -> anyhow::Result<()> {
        let bytes = self.0.into_inner()?;
        print_line(String::from_utf8_lossy(&bytes).trim_end_matches('\n'));
        Ok(())
    }
}

/// Spreadsheets would compute what begins so.
fn text(cell: String) -> String {
    match cell.starts_with(['=', '+', '-', '@', '\t', '\r']) {
        true => format!("'{cell}"),
        false => cell,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_files_and_classes_stay_text() {
        let mut sheet = Sheet::new(["file_name", "label"]).unwrap();
        let cells = ["=1+1.jpg", "a \"red, round\" one"].map(str::to_owned);
        sheet.line(cells, &[]).unwrap();
        let bytes = sheet.0.into_inner().unwrap();
        let expected = "file_name,label\n'=1+1.jpg,\"a \"\"red, round\"\" one\"\n";
        assert_eq!(String::from_utf8(bytes).unwrap(), expected);
    }
}
