//! Counts the failed attempts at each coordinator during a leader search, for the final error
//! message.

use std::fmt;

use convoy_common::address::CoordinatorAddress;

/// Distinct messages kept per coordinator; more would make the error unreadable.
const MAX_DISTINCT_MESSAGES: usize = 4;

/// Enough for the longest endpoint list and an equal number of leader hints.
const MAX_ENDPOINTS: usize = 32;

/// The failed attempts at one coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointFailures {
    pub address: CoordinatorAddress,
    /// Each distinct message with its count; empty if the coordinator was never tried.
    pub failures: Vec<(String, u32)>,
}

/// The failures of all coordinators, in the order in which they were first tried.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailureLog(Vec<EndpointFailures>);

impl FailureLog {
    pub(crate) fn new(addresses: &[CoordinatorAddress]) -> Self {
        let empty = |address: &CoordinatorAddress| EndpointFailures {
            address: address.clone(),
            failures: Vec::new(),
        };
        Self(addresses.iter().map(empty).collect())
    }

    pub(crate) fn record(&mut self, address: &CoordinatorAddress, message: String) {
        let existing = self
            .0
            .iter()
            .position(|existing| existing.address == *address);
        let index = existing.unwrap_or_else(|| {
            if self.0.len() < MAX_ENDPOINTS {
                self.0.push(EndpointFailures {
                    address: address.clone(),
                    failures: Vec::new(),
                });
            }
            // The new entry or, if the list is full, the last one.
            self.0.len() - 1
        });
        let failures = &mut self.0[index].failures;
        let has_capacity = failures.len() < MAX_DISTINCT_MESSAGES;
        match failures.iter_mut().find(|(text, _)| *text == message) {
            Some((_, count)) => *count = count.saturating_add(1),
            None if has_capacity => failures.push((message, 1)),
            // The last entry absorbs all further messages.
            None => {
                if let Some((text, count)) = failures.last_mut() {
                    *text = "other errors".to_owned();
                    *count = count.saturating_add(1);
                }
            }
        }
    }

    pub(crate) fn into_list(self) -> Vec<EndpointFailures> {
        self.0
    }
}

impl fmt::Display for EndpointFailures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.address)?;
        if self.failures.is_empty() {
            return f.write_str("not tried before the timeout");
        }
        for (index, (text, count)) in self.failures.iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            match count {
                1 => write!(f, "{comma}{text} (happened once)")?,
                count => write!(f, "{comma}{text} (happened {count} times)")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: &str) -> CoordinatorAddress {
        format!("http://{host}:7700").parse().unwrap()
    }

    fn render(failures: FailureLog) -> Vec<String> {
        let list = failures.into_list();
        list.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn each_endpoint_is_listed_with_its_messages_and_counts() {
        let mut failures = FailureLog::new(&[address("a"), address("b")]);
        failures.record(&address("a"), "connection refused".to_owned());
        failures.record(&address("c"), "no answer in time".to_owned());
        failures.record(&address("a"), "connection refused".to_owned());
        failures.record(&address("a"), "it shuts down".to_owned());
        assert_eq!(
            render(failures),
            [
                "http://a:7700: connection refused (happened 2 times), it shuts down (happened once)",
                "http://b:7700: not tried before the timeout",
                "http://c:7700: no answer in time (happened once)",
            ]
        );
    }

    #[test]
    fn distinct_messages_and_endpoints_are_capped() {
        let mut failures = FailureLog::new(&[address("a")]);
        for number in 0..10 {
            failures.record(&address("a"), format!("error {number}"));
        }
        for number in 0..100 {
            failures.record(&address(&format!("x{number}")), "no".to_owned());
        }
        let lines = render(failures);
        assert_eq!(
            lines[0],
            "http://a:7700: error 0 (happened once), error 1 (happened once), error 2 (happened once), other errors (happened 7 times)"
        );
        assert_eq!(lines.len(), MAX_ENDPOINTS);
    }
}
