//! Watches a cloud's instance metadata for the notice that this spot machine will be reclaimed.
//!
//! | cloud | notice |
//! |---|---|
//! | AWS | `spot/instance-action` exists (EC2 user guide, "Spot Instance interruption notices") |
//! | Azure | a `Preempt` or `Terminate` event names this machine ("Scheduled Events for Linux VMs") |
//! | GCP | `instance/preempted` is `TRUE` (Compute Engine, "Create and use Spot VMs") |

use std::time::Duration;
use std::{io, thread};

use convoy_common::config::SpotCloud;
use serde::Deserialize;
use ureq::http::{Method, Request, StatusCode};

use crate::Environment;
use crate::client::{Client, read_body};
use crate::error::{AttemptError, one_line};

/// The environment variable that overrides the address of the metadata service.
const URL_VARIABLE: &str = "CONVOY_METADATA_URL";
/// All three clouds use this address.
const DEFAULT_URL: &str = "http://169.254.169.254";
/// The interval that Azure recommends. Azure and GCP give only 30 s of notice.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Azure enables Scheduled Events at the first request for them, which may take two minutes.
const AZURE_FIRST_TIMEOUT: Duration = Duration::from_secs(130);
/// A single request may fail while the service is being updated.
const FAILURES_BEFORE_WARNING: u32 = 3;
/// The size limit of a response. Azure's list of events is the longest.
const MAX_RESPONSE_BYTES: u64 = 1 << 20;
/// The longest lifetime that AWS gives a token: six hours.
const AWS_TOKEN_SECONDS: &str = "21600";

const AWS_TOKEN: &str = "/latest/api/token";
const AWS_INSTANCE: &str = "/latest/meta-data/instance-id";
const AWS_ACTION: &str = "/latest/meta-data/spot/instance-action";
const AZURE_NAME: &str = "/metadata/instance/compute/name?api-version=2021-02-01&format=text";
const AZURE_EVENTS: &str = "/metadata/scheduledevents?api-version=2020-07-01";
const GCP_NAME: &str = "/computeMetadata/v1/instance/name";
const GCP_PREEMPTED: &str = "/computeMetadata/v1/instance/preempted";

/// Starts a thread that polls until the notice comes, and then calls `on_notice`. It calls
/// `on_warning` once for each period in which the service can't be read.
///
/// # Errors
/// If the thread can't be started.
pub fn watch(
    cloud: SpotCloud,
    on_warning: impl Fn(String) + Send + 'static,
    on_notice: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let mut service = MetadataService::new(cloud, &Environment::from_process());
    let poll = move || {
        let mut failures = 0;
        loop {
            match service.has_notice() {
                Ok(true) => return on_notice(),
                Ok(false) => {
                    if failures >= FAILURES_BEFORE_WARNING {
                        tracing::info!("spot interruption notices can be checked again");
                    }
                    failures = 0;
                }
                Err(warning) => {
                    failures += 1;
                    if failures == FAILURES_BEFORE_WARNING {
                        on_warning(warning);
                    }
                }
            }
            thread::sleep(POLL_INTERVAL);
        }
    };
    let thread = thread::Builder::new().name("spot notice".to_owned());
    thread.spawn(poll).map(drop)
}

pub(crate) struct MetadataService {
    cloud: SpotCloud,
    client: Client,
    /// On Azure, replaces `client` for the list of events until that has been read once.
    first_events_client: Option<Client>,
    url: String,
    /// This machine's name. It is read first, which also confirms that the service belongs to
    /// `cloud`.
    machine: Option<String>,
    aws_token: Option<String>,
}

struct Answer {
    status: StatusCode,
    body: String,
}

impl MetadataService {
    pub(crate) fn new(cloud: SpotCloud, environment: &Environment) -> Self {
        let url = environment.get(URL_VARIABLE).unwrap_or(DEFAULT_URL);
        Self {
            cloud,
            client: Client::for_metadata(),
            first_events_client: (cloud == SpotCloud::Azure)
                .then(|| Client::for_metadata_within(AZURE_FIRST_TIMEOUT)),
            url: url.trim().trim_end_matches('/').to_owned(),
            machine: None,
            aws_token: None,
        }
    }

    /// Checks once for a notice. The error is a warning to show to the user.
    pub(crate) fn has_notice(&mut self) -> Result<bool, String> {
        self.poll().map_err(|error| {
            let (cloud, error) = (self.cloud, error.into_error(&self.url, 1));
            format!(
                "cannot check for spot interruption notices (will retry): {error}. Check that \
                 this machine runs in {cloud} and can reach the metadata service"
            )
        })
    }

    fn poll(&mut self) -> Result<bool, AttemptError> {
        let (name_path, notice_path) = match self.cloud {
            SpotCloud::Aws => (AWS_INSTANCE, AWS_ACTION),
            SpotCloud::Azure => (AZURE_NAME, AZURE_EVENTS),
            SpotCloud::Gcp => (GCP_NAME, GCP_PREEMPTED),
        };
        let machine = match self.machine.clone() {
            Some(machine) => machine,
            None => self.get(name_path)?.into_body()?,
        };
        self.machine = Some(machine.clone());
        let answer = self.get(notice_path)?;
        // On AWS, the path exists only once there is a notice.
        if self.cloud == SpotCloud::Aws && answer.status == StatusCode::NOT_FOUND {
            return Ok(false);
        }
        let body = answer.into_body()?;
        self.first_events_client = None;
        is_notice(self.cloud, &machine, &body).map_err(AttemptError::InvalidResponse)
    }

    fn get(&mut self, path: &str) -> Result<Answer, AttemptError> {
        let answer = self.send(Method::GET, path, self.header())?;
        if self.cloud != SpotCloud::Aws || answer.status != StatusCode::UNAUTHORIZED {
            return Ok(answer);
        }
        // The instance requires a token (IMDSv2), or ours has expired.
        let lifetime = ("x-aws-ec2-metadata-token-ttl-seconds", AWS_TOKEN_SECONDS);
        let token = self.send(Method::PUT, AWS_TOKEN, Some(lifetime))?;
        self.aws_token = Some(token.into_body()?);
        self.send(Method::GET, path, self.header())
    }

    /// The header without which the service rejects a read.
    fn header(&self) -> Option<(&'static str, &str)> {
        match self.cloud {
            SpotCloud::Aws => Some(("x-aws-ec2-metadata-token", self.aws_token.as_deref()?)),
            SpotCloud::Azure => Some(("metadata", "true")),
            SpotCloud::Gcp => Some(("metadata-flavor", "Google")),
        }
    }

    fn send(
        &self,
        method: Method,
        path: &str,
        header: Option<(&str, &str)>,
    ) -> Result<Answer, AttemptError> {
        let mut request = Request::builder().uri(format!("{}{path}", self.url));
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let request = request.method(&method).body(()).map_err(|_| {
            AttemptError::Settings(format!(
                "{URL_VARIABLE} must be a URL such as {DEFAULT_URL}"
            ))
        })?;
        let client = match &self.first_events_client {
            Some(client) if path == AZURE_EVENTS => client,
            Some(_) | None => &self.client,
        };
        let mut response = if method == Method::GET {
            client.send(request)?
        } else {
            // A PUT is sent with an empty body.
            client.send(request.map(|()| ""))?
        };
        let body = read_body(response.body_mut(), MAX_RESPONSE_BYTES)?;
        Ok(Answer {
            status: response.status(),
            body: String::from_utf8_lossy(&body).trim().to_owned(),
        })
    }
}

impl Answer {
    fn into_body(self) -> Result<String, AttemptError> {
        if self.status != StatusCode::OK {
            let reason = format!("the server returned {}", self.status);
            return Err(AttemptError::InvalidResponse(reason));
        }
        Ok(self.body)
    }
}

#[derive(Deserialize)]
struct InstanceAction {
    action: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ScheduledEvents {
    events: Vec<ScheduledEvent>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ScheduledEvent {
    event_type: String,
    /// The affected machines. Every machine of a scale set also sees the events of the others.
    resources: Vec<String>,
}

/// Whether the service's response `body` says that `machine` will be reclaimed.
///
/// # Errors
/// If `body` is not such a response.
pub fn is_notice(cloud: SpotCloud, machine: &str, body: &str) -> Result<bool, String> {
    let parsed = match cloud {
        SpotCloud::Aws => serde_json::from_str(body)
            .ok()
            .map(|notice: InstanceAction| !notice.action.is_empty()),
        SpotCloud::Azure => serde_json::from_str(body).ok().map(|all: ScheduledEvents| {
            all.events.iter().any(|event| {
                let mut names = event.resources.iter();
                ["Preempt", "Terminate"].contains(&event.event_type.as_str())
                    && names.any(|name| name.eq_ignore_ascii_case(machine))
            })
        }),
        // The body is `TRUE` or `FALSE`.
        SpotCloud::Gcp => body.to_lowercase().parse().ok(),
    };
    parsed.ok_or_else(|| {
        format!(
            "the response is not in the format of the {cloud} metadata service: {:?}",
            one_line(body)
        )
    })
}
