//! The transfer of an input that the coordinators report for a job. Pure.

use convoy_proto::v1;

/// One node fetches an input from another.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Transfer<'a> {
    pub(super) receiver: &'a str,
    pub(super) source: &'a str,
}

impl<'a> Transfer<'a> {
    /// The one with which the job's reason begins.
    ///
    /// # Errors
    /// If there is none, with what a fault waits for.
    pub(super) fn observed(job: &'a v1::JobView) -> Result<Self, String> {
        Self::parse(&job.reason).ok_or_else(|| {
            "no node was seen fetching an input; job.upload and slow links make a transfer last"
                .to_owned()
        })
    }

    fn parse(reason: &'a str) -> Option<Self> {
        let (receiver, rest) = reason.strip_prefix("node ")?.split_once(" is fetching ")?;
        let (_, rest) = rest.split_once(" from node ")?;
        let source = rest.split([':', ';', ',', ' ']).next()?;
        Some(Self { receiver, source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_nodes_of_a_transfer_are_read_from_the_reason() {
        for rest in [
            ": 1.2 GB of 4.0 GB; waits",
            "; waits",
            " (1 of 2 such nodes)",
        ] {
            let reason = format!("node a-1 is fetching the data from node b.2{rest}");
            let (receiver, source) = ("a-1", "b.2");
            assert_eq!(
                Transfer::parse(&reason),
                Some(Transfer { receiver, source })
            );
        }
        assert_eq!(Transfer::parse("node a is reading the data; waits"), None);
    }
}
