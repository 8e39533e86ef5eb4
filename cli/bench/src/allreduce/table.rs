//! Formats the all-reduce benchmark's results like nccl-tests, with the competitors side by side.

use std::fmt::Write;

use super::{Measurement, Row};

/// One line for each size.
pub(super) fn table(rows: &[Row]) -> String {
    let competitors = rows.first().map_or(&[][..], |row| &row.competitors);
    let mut text = header(competitors);
    // Writing to a String never fails.
    for row in rows {
        let _ = write!(
            text,
            "{:>11} {:>11} {:>6} {:>6}",
            row.bytes, row.count, row.dtype, row.redop
        );
        for measurement in &row.competitors {
            let _ = write!(text, " {}", result_columns(measurement));
        }
        let ratio = row.ratio.map(|ratio| format!("  {ratio}"));
        let _ = writeln!(text, "{}", ratio.unwrap_or_default());
    }
    text
}

/// Two lines: the competitors' names, and the titles of the columns.
fn header(competitors: &[Measurement]) -> String {
    // Leave the four leading columns and the spaces between them blank.
    let mut names = " ".repeat(37);
    let mut titles = format!(
        "{:>11} {:>11} {:>6} {:>6}",
        "size (B)", "count", "type", "redop"
    );
    for Measurement { name, .. } in competitors {
        names += &format!(" {name:^38}");
        titles += &format!(
            " {:>11} {:>8} {:>8} {:>8}",
            "time (us)", "algbw", "busbw", "#wrong"
        );
    }
    if let [_, other] = competitors {
        names += &format!("  {} time / convoy time", other.name);
        titles += "  median [min - max]";
    }
    format!("{}\n{titles}\n", names.trim_end())
}

fn result_columns(measurement: &Measurement) -> String {
    format!(
        "{:>11.1} {:>8.3} {:>8.3} {:>8}",
        measurement.time_us, measurement.algbw_gb_s, measurement.busbw_gb_s, measurement.wrong
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use convoy_testbed::statistics::Spread;

    fn measurement(name: &'static str, seconds: f64) -> Measurement {
        Measurement::new(name, vec![seconds], 0, 2, 1 << 20)
    }

    fn row(competitors: Vec<Measurement>, ratio: Option<Spread>) -> Row {
        Row {
            processes: 2,
            bytes: 1 << 20,
            count: 1 << 18,
            dtype: "float",
            redop: "sum",
            iterations: 3,
            competitors,
            ratio,
        }
    }

    #[test]
    fn competitors_are_shown_side_by_side() {
        let ratio = Spread {
            median: 2.0,
            min: 1.5,
            max: 2.25,
        };
        let both = vec![measurement("convoy", 0.001), measurement("gloo", 0.002)];
        let expected = [
            "                                                      convoy                                  gloo                   gloo time / convoy time\n",
            "   size (B)       count   type  redop   time (us)    algbw    busbw   #wrong   time (us)    algbw    busbw   #wrong  median [min - max]\n",
            "    1048576      262144  float    sum      1000.0    1.049    1.049        0      2000.0    0.524    0.524        0  2.00 [1.50 - 2.25]\n",
        ]
        .concat();
        assert_eq!(table(&[row(both, Some(ratio))]), expected);
    }

    #[test]
    fn convoy_alone_has_no_ratio() {
        let text = table(&[row(vec![measurement("convoy", 0.001)], None)]);
        assert!(!text.contains("gloo"), "{text}");
        assert!(
            text.trim_end()
                .ends_with("1000.0    1.049    1.049        0"),
            "{text}"
        );
    }
}
