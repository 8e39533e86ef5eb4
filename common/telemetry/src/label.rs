//! The log line prefix that identifies the process.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// The bracketed prefix of every log line, e.g. "job fashion-mnist-1 worker 0 rank 1". Clones share
/// the text, so a process can add its rank later.
#[derive(Clone, Debug, Default)]
pub struct Label {
    text: Arc<RwLock<String>>,
}

impl Label {
    /// Sets the label of all later lines. An empty text removes it.
    pub fn set(&self, text: impl Into<String>) {
        *self.text.write().unwrap_or_else(PoisonError::into_inner) = text.into();
    }
}

/// The default line format, prefixed with the label.
pub(crate) struct LabelledFormat {
    label: Label,
    inner: Format,
}

impl LabelledFormat {
    pub(crate) fn new(label: Label) -> Self {
        Self {
            label,
            inner: Format::default().with_target(false),
        }
    }
}

impl<S, N> FormatEvent<S, N> for LabelledFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let label = self
            .label
            .text
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        if !label.is_empty() {
            write!(writer, "[{label}] ")?;
        }
        drop(label);
        self.inner.format_event(context, writer, event)
    }
}
