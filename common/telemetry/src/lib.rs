//! Logging set-up shared by all processes. Logs go to standard error or a file, filtered by
//! `CONVOY_LOG`.
//!
//! A line is `[label] time LEVEL span{fields}: message fields`. The label identifies the process
//! when logs are merged.

mod label;
mod metrics;

#[cfg(test)]
mod tests;

use std::fs::OpenOptions;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::sync::Mutex;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::fmt::MakeWriter;

pub use label::Label;
pub use metrics::metrics_page;

use label::LabelledFormat;

/// The environment variable that overrides the filter, in the syntax of
/// `tracing_subscriber::EnvFilter`: `debug`, `info,convoy_agent=trace`.
pub const LOG_VARIABLE: &str = "CONVOY_LOG";

/// Where log lines go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogTarget {
    /// Coloured if standard error is a terminal.
    Stderr,
    /// Appended to this file; its folder must exist.
    File(PathBuf),
}

/// Logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// `CONVOY_LOG` is not a valid filter.
    #[error(
        "{LOG_VARIABLE}={text:?} is not a valid log filter ({source}); use for example \"debug\" or \"info,convoy_agent=trace\""
    )]
    Filter { text: String, source: ParseError },
    /// The log file could not be opened.
    #[error("cannot open the log file {path}: {source}")]
    File { path: PathBuf, source: io::Error },
    #[error("logging was already set up in this process")]
    AlreadyInitialized,
}

/// Sets up logging for the process. `default_filter` (usually `"info"`) applies unless `CONVOY_LOG`
/// is set. The returned label starts empty and can be changed at any time.
///
/// # Errors
/// If the filter is invalid, the file can't be opened, or logging is already set up.
pub fn init(target: &LogTarget, default_filter: &str) -> Result<Label, TelemetryError> {
    let text = std::env::var(LOG_VARIABLE).unwrap_or_default();
    let filter = parse_filter(if text.is_empty() {
        default_filter
    } else {
        &text
    })?;
    let label = Label::default();
    let installed = match target {
        LogTarget::Stderr => {
            let colours = io::stderr().is_terminal();
            tracing::subscriber::set_global_default(new_subscriber(
                filter,
                &label,
                colours,
                io::stderr,
            ))
        }
        LogTarget::File(path) => {
            let file = OpenOptions::new()
                .create(true)
                .append(true)
                .open(path)
                .map_err(|source| TelemetryError::File {
                    path: path.clone(),
                    source,
                })?;
            // `false` turns off colours.
            tracing::subscriber::set_global_default(new_subscriber(
                filter,
                &label,
                false,
                Mutex::new(file),
            ))
        }
    };
    installed.map_err(|_| TelemetryError::AlreadyInitialized)?;
    Ok(label)
}

fn parse_filter(text: &str) -> Result<EnvFilter, TelemetryError> {
    EnvFilter::builder()
        .parse(text)
        .map_err(|source| TelemetryError::Filter {
            text: text.to_owned(),
            source,
        })
}

fn new_subscriber<W>(
    filter: EnvFilter,
    label: &Label,
    colours: bool,
    writer: W,
) -> impl tracing::Subscriber + Send + Sync
where
    W: for<'w> MakeWriter<'w> + Send + Sync + 'static,
{
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(colours)
        .with_writer(writer)
        // Internal errors are printed to standard error, which panics if that is a broken pipe.
        .log_internal_errors(false)
        .event_format(LabelledFormat::new(label.clone()))
        .finish()
}
