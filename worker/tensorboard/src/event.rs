//! The protobuf messages in an event file: the subset of TensorFlow's `event.proto` and
//! `summary.proto` that Convoy writes.

use std::borrow::Cow;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::writer::{Scalars, SessionStart};

/// This version, in a file's first record, enables the `SessionLog` rules that
/// [`Event::session_start`] relies on.
const FILE_VERSION: &str = "brain.Event:2";

/// The TensorBoard plugin that plots scalars.
const SCALARS_PLUGIN: &str = "scalars";

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Event {
    /// Seconds since 1970.
    #[prost(double, tag = "1")]
    pub(crate) wall_time: f64,
    #[prost(int64, tag = "2")]
    pub(crate) step: i64,
    #[prost(oneof = "What", tags = "3, 5, 7")]
    pub(crate) what: Option<What>,
}

/// The event's payload. Named after the `what` oneof in `event.proto`.
#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum What {
    #[prost(string, tag = "3")]
    FileVersion(String),
    #[prost(message, tag = "5")]
    Summary(Summary),
    #[prost(message, tag = "7")]
    SessionLog(SessionLog),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Summary {
    #[prost(message, repeated, tag = "1")]
    pub(crate) values: Vec<Value>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Value {
    #[prost(string, tag = "1")]
    pub(crate) tag: String,
    /// Part of a oneof in `summary.proto`, of which only the variants used here are declared.
    #[prost(float, optional, tag = "2")]
    pub(crate) simple_value: Option<f32>,
    #[prost(message, optional, tag = "8")]
    pub(crate) tensor: Option<Tensor>,
    /// The metadata of a tag's first value selects its plugin. The default is scalars.
    #[prost(message, optional, tag = "9")]
    pub(crate) metadata: Option<Metadata>,
}

/// An empty tensor, used as a placeholder that is not plotted.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Tensor {}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Metadata {
    #[prost(message, optional, tag = "1")]
    pub(crate) plugin: Option<Plugin>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Plugin {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SessionLog {
    #[prost(enumeration = "SessionStatus", tag = "1")]
    pub(crate) status: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum SessionStatus {
    Unspecified = 0,
    Start = 1,
}

impl Event {
    /// The first event of every file.
    pub(crate) fn file_version(time: SystemTime) -> Self {
        Self::new(time, 0, What::FileVersion(FILE_VERSION.to_owned()))
    }

    /// Events that make TensorBoard discard all values it has read from `first_step` on.
    ///
    /// They are a `SessionLog`, an empty placeholder for each tag, and another `SessionLog`,
    /// because TensorBoard's two loaders need different things:
    ///
    /// - The default loader discards a tag's values when it gets a new one for that step. The
    ///   placeholder is such a value, and is not plotted.
    /// - The other loader (`--load_fast=false`) discards all tags at each `SessionLog` except a
    ///   folder's first. It fails on placeholders, so the second `SessionLog` removes them.
    pub(crate) fn session_start(session: &SessionStart) -> [Self; 3] {
        let event = |what| Self::new(session.time, session.first_step, what);
        let status = SessionStatus::Start.into();
        let start = event(What::SessionLog(SessionLog { status }));
        let placeholder = |tag: &Cow<str>| Value {
            tag: tag.to_string(),
            simple_value: None,
            tensor: Some(Tensor {}),
            metadata: Some(Metadata {
                plugin: Some(Plugin {
                    name: SCALARS_PLUGIN.to_owned(),
                }),
            }),
        };
        let values = session.tags.iter().map(placeholder).collect();
        [
            start.clone(),
            event(What::Summary(Summary { values })),
            start,
        ]
    }

    pub(crate) fn scalars(scalars: &Scalars) -> Self {
        let values = scalars.values.iter().map(|(tag, value)| Value {
            tag: tag.to_string(),
            // TensorBoard stores only f32.
            simple_value: Some(*value as f32),
            tensor: None,
            metadata: None,
        });
        let values = values.collect();
        Self::new(
            scalars.time,
            scalars.step,
            What::Summary(Summary { values }),
        )
    }

    fn new(time: SystemTime, step: u64, what: What) -> Self {
        Self {
            wall_time: time
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs_f64(),
            step: i64::try_from(step).unwrap_or(i64::MAX),
            what: Some(what),
        }
    }
}
