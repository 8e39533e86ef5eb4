//! `convoy events`.

use std::io::{self, ErrorKind, Write, stdout};
use std::process::ExitCode;

use convoy_cli::formatting::{count, one_line};
use convoy_cli::timestamps::utc;
use convoy_client::{EventBatch, EventReader, EventsFrom, JobsClient};
use convoy_output::eprint_line;
use convoy_status::Event;

use super::block_on;
use super::unknown::explained;
use crate::arguments::{EventsArguments, OutputForm};

/// Shows what happened, and with `--follow` what happens, until somebody ends it.
pub(crate) fn events(arguments: &EventsArguments) -> anyhow::Result<ExitCode> {
    let jobs = JobsClient::new(arguments.coordinators.caller()?);
    match block_on(show(&jobs, arguments)) {
        // `convoy events ... | head` is no error.
        Err(error) if is_reader_gone(&error) => Ok(ExitCode::SUCCESS),
        shown => shown.map(|()| ExitCode::SUCCESS),
    }
}

fn is_reader_gone(error: &anyhow::Error) -> bool {
    let io = error.downcast_ref::<io::Error>();
    io.is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}

async fn show(jobs: &JobsClient, arguments: &EventsArguments) -> anyhow::Result<()> {
    let from = match arguments.since_event {
        Some(number) => EventsFrom::After(number),
        None => EventsFrom::Newest(arguments.tail),
    };
    let job = arguments.job.as_ref();
    let mut reader = EventReader::new(jobs.clone(), job, from);
    let mut read = reader.read().await?;
    if let Some(job) = job.filter(|_| read.events.is_empty())
        // There may be no such job.
        && let Err(error) = jobs.describe(job).await
    {
        return Err(explained(jobs, job, error).await);
    }
    loop {
        let more = read.more;
        print(read, arguments.output)?;
        read = match (more, arguments.follow) {
            (true, _) => reader.read().await?,
            (false, true) => reader.next().await?,
            (false, false) => return Ok(()),
        };
    }
}

fn print(read: EventBatch, form: OutputForm) -> anyhow::Result<()> {
    let events: Vec<Event> = read.events.into_iter().map(Event::from).collect();
    if read.missed > 0 {
        eprint_line(format_args!(
            "{} before these, no longer kept",
            count(read.missed, "event")
        ));
    }
    let names = events.iter().filter_map(|event| event.job.as_deref());
    let width = names.map(str::len).max().unwrap_or_default();
    let mut out = stdout().lock();
    for event in &events {
        match form {
            OutputForm::Table => writeln!(out, "{}", line(event, width))?,
            OutputForm::Json => writeln!(out, "{}", serde_json::to_string(event)?)?,
        }
    }
    Ok(())
}

/// `  1042  2026-11-24T16:49:54Z  worker-lost          tiny-1            worker 2 on node gpu-01 ended: ...`
fn line(event: &Event, width: usize) -> String {
    /// What comes one by one stands below each other all the same, as long as names are short.
    const LEAST_WIDTH: usize = 16;
    let (number, moment) = (event.number, utc(event.unix_ms));
    let kind = one_line(&event.kind);
    let job = event.job.as_deref().unwrap_or("-");
    let text = one_line(&event.text);
    let width = width.max(LEAST_WIDTH);
    format!("{number:>6}  {moment}  {kind:<19}  {job:<width$}  {text}")
}

#[cfg(test)]
mod tests {
    use convoy_proto::v1;

    use super::*;

    #[test]
    fn event_is_one_line_with_its_number_first() {
        let event = v1::Event {
            number: 1_042,
            unix_ms: 1_795_452_594_321,
            kind: "worker-lost".to_owned(),
            text: "worker 2 on node n1 ended:\u{1b} killed\nmore".to_owned(),
            job_id: "tiny-1".to_owned(),
            ..Default::default()
        };
        assert_eq!(
            line(&Event::from(event), 0),
            "  1042  2026-11-23T16:49:54Z  worker-lost          tiny-1            worker 2 on node n1 ended:\u{fffd} killed"
        );
    }
}
