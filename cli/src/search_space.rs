//! The search space of `convoy sweep`: parses `--over`, and generates trials by grid or random
//! search. Does no I/O.

use std::collections::BTreeSet;
use std::str::FromStr;

use convoy_cli::failure::UsageError;
use convoy_cli::settings::Setting;
use convoy_common::order::SplitMix64;

/// A larger grid is probably a mistake.
pub(crate) const MAX_TRIALS: u32 = 1_000;

/// Limits the random draws per requested trial, since a small space may have too few distinct ones.
const DRAWS_PER_TRIAL: u32 = 100;

/// One `--over KEY=VALUES` argument.
#[derive(Clone, Debug)]
pub(crate) struct Axis {
    key: Setting,
    values: Values,
}

#[derive(Clone, Debug)]
enum Values {
    List(Vec<String>),
    Range {
        low: f64,
        high: f64,
        is_logarithmic: bool,
        is_integer: bool,
    },
}

impl FromStr for Axis {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let key: Setting = text.parse()?;
        let values = match parse_range(key.value())? {
            Some(range) => range,
            None => Values::List(split_list(key.value())),
        };
        Ok(Self { key, values })
    }
}

fn parse_range(text: &str) -> Result<Option<Values>, String> {
    let without_prefix = text.strip_prefix("log:");
    let is_logarithmic = without_prefix.is_some();
    let bounds = without_prefix.unwrap_or(text).split_once("..");
    let numbers =
        bounds.and_then(|(low, high)| low.parse::<f64>().ok().zip(high.parse::<f64>().ok()));
    match numbers {
        // Not a range, so the caller reads it as a list.
        None if !is_logarithmic => Ok(None),
        Some((low, high))
            if low < high && (high - low).is_finite() && (low > 0.0 || !is_logarithmic) =>
        {
            let is_integer = bounds.is_some_and(|(low, high)| {
                low.parse::<i64>().is_ok() && high.parse::<i64>().is_ok()
            });
            Ok(Some(Values::Range {
                low,
                high,
                is_logarithmic,
                is_integer,
            }))
        }
        None | Some(_) => {
            Err("write a range as LOW..HIGH with the lower number first, or as log:LOW..HIGH with both above 0".to_owned())
        }
    }
}

/// Splits at the commas outside brackets and quotes.
fn split_list(text: &str) -> Vec<String> {
    let (mut depth, mut is_quoted) = (0, false);
    let is_separator = |character| {
        match character {
            '"' => is_quoted = !is_quoted,
            '[' | '{' if !is_quoted => depth += 1,
            ']' | '}' if !is_quoted => depth -= 1,
            _ => {}
        }
        character == ',' && depth == 0 && !is_quoted
    };
    text.split(is_separator).map(str::to_owned).collect()
}

impl Axis {
    fn key(&self) -> String {
        self.key.key()
    }

    fn draw(&self, random: &mut SplitMix64) -> Setting {
        // The top 53 bits, as many as an f64 holds, give a number in [0, 1).
        let uniform = (random.draw() >> 11) as f64 / (1_u64 << 53) as f64;
        self.key.with_value(&match self.values {
            Values::List(ref values) => values[(uniform * values.len() as f64) as usize].clone(),
            Values::Range {
                low,
                high,
                is_logarithmic,
                is_integer,
            } => {
                // Integers are rounded down, so extend the range to include `high`.
                let end = if is_integer { high + 1.0 } else { high };
                let value = match is_logarithmic {
                    true => low * (end / low).powf(uniform),
                    false => low + (end - low) * uniform,
                };
                // Round to three significant digits, so that the value is easy to type.
                let rounded: f64 = format!("{value:.2e}").parse().unwrap_or(value);
                match is_integer {
                    true => format!("{}", value.floor()),
                    false => format!("{:?}", rounded.clamp(low, high)),
                }
            }
        })
    }
}

/// Returns the settings of each trial: the full grid, or up to `draws` distinct random samples.
pub(crate) fn trials(
    axes: &[Axis],
    draws: Option<u32>,
    seed: u64,
) -> Result<Vec<Vec<Setting>>, UsageError> {
    let mut keys = BTreeSet::new();
    if let Some(key) = axes
        .iter()
        .map(Axis::key)
        .find(|key| !keys.insert(key.clone()))
    {
        return Err(UsageError::new(format!(
            "--over specifies {key} twice: list all its values in a single --over"
        )));
    }
    let mut seen = BTreeSet::new();
    let is_new =
        |trial: &Vec<Setting>| seen.insert(Vec::from_iter(trial.iter().map(Setting::to_string)));
    let Some(draws) = draws else {
        return Ok(grid(axes)?.into_iter().filter(is_new).collect());
    };
    let mut random = SplitMix64::new(seed);
    let drawn = (0..draws * DRAWS_PER_TRIAL)
        .map(|_| axes.iter().map(|axis| axis.draw(&mut random)).collect());
    Ok(drawn.filter(is_new).take(draws as usize).collect())
}

fn grid(axes: &[Axis]) -> Result<Vec<Vec<Setting>>, UsageError> {
    // Start with one trial without settings. Each axis replaces every trial with one per value.
    let mut trials = vec![Vec::new()];
    for axis in axes {
        let Values::List(values) = &axis.values else {
            return Err(UsageError::new(format!(
                "--over {} is a range, which needs random search",
                axis.key
            ))
            .hint("set the number of trials with --trials N"));
        };
        if trials.len() * values.len() > MAX_TRIALS as usize {
            return Err(UsageError::new(format!(
                "the grid has more than {MAX_TRIALS} trials: sample some of them with --trials N"
            )));
        }
        let extend = |trial: Vec<Setting>| {
            values
                .iter()
                .map(move |value| [&trial[..], &[axis.key.with_value(value)]].concat())
        };
        trials = trials.into_iter().flat_map(extend).collect();
    }
    Ok(trials)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(axes: &[&str], draws: Option<u32>) -> Result<Vec<String>, UsageError> {
        let axes = Vec::from_iter(axes.iter().map(|text| text.parse().unwrap()));
        let text =
            |trial: &Vec<Setting>| Vec::from_iter(trial.iter().map(Setting::value)).join(" ");
        Ok(trials(&axes, draws, 7)?.iter().map(text).collect())
    }

    #[test]
    fn grid_has_each_combination_once_and_does_not_split_arrays() {
        let actual = values(&["a=1, 2,1", "b=[0.5,1],../x"], None).unwrap();
        assert_eq!(actual, ["1 [0.5,1]", "1 ../x", "2 [0.5,1]", "2 ../x"]);
    }

    #[test]
    fn draws_are_distinct_in_range_and_reproducible() {
        let actual = values(&["a=log:1e-4..0.1"], Some(300)).unwrap();
        assert_eq!(actual[..5], values(&["a=log:1e-4..0.1"], Some(5)).unwrap());
        let numbers = Vec::from_iter(actual.iter().map(|text| text.parse::<f64>().unwrap()));
        assert!(numbers.iter().all(|number| (1e-4..=0.1).contains(number)));
        let small = numbers.iter().filter(|number| **number < 1e-3).count();
        assert!((70..130).contains(&small), "a third of 300: {small}");
        let mut integers = values(&["a=1..3"], Some(10)).unwrap();
        integers.sort();
        assert_eq!(integers, ["1", "2", "3"]);
    }

    #[test]
    fn invalid_search_spaces_are_rejected() {
        assert!(
            values(&["a=0..0.5"], None)
                .unwrap_err()
                .to_string()
                .contains("--trials")
        );
        assert!(
            values(&["a=1", "a=2"], None)
                .unwrap_err()
                .to_string()
                .contains("twice")
        );
        let axes = ["a", "b", "c", "d"].map(|key| format!("{key}=1,2,3,4,5,6"));
        assert!(values(&axes.each_ref().map(String::as_str), None).is_err());
        for invalid in ["a=log:0..1", "a=2..1", "a=0..inf"] {
            assert!(invalid.parse::<Axis>().is_err(), "{invalid}");
        }
    }
}
