//! Abstracts over the message types of agent and worker sessions with the coordinator.

use std::fmt::Debug;
use std::future::Future;

use convoy_common::limits::{MAX_AGENT_MESSAGE_BYTES, MAX_MESSAGE_BYTES};
use convoy_proto::v1;
use convoy_proto::v1::agents_client::AgentsClient;
use convoy_proto::v1::workers_client::WorkersClient;
use tokio_stream::Stream;
use tonic::{Code, Response, Status, Streaming};

use crate::connection::Connection;
use crate::error::ClientError;

/// The client side of a session: an agent or a worker. It sends reports and receives directives.
pub trait Side: Sized + Send + Sync + 'static {
    /// The first message.
    type Hello: Clone + Debug + Send + Sync;
    /// The `oneof` enum inside `ReportMessage`.
    type Report: Send + 'static;
    /// The `oneof` enum inside `DirectiveMessage`.
    type Directive: Send + 'static;
    /// The protobuf message sent to the coordinator.
    type ReportMessage: Send + 'static;
    /// The protobuf message received from the coordinator.
    type DirectiveMessage: Send + 'static;
    /// Describes opening the session in error messages.
    const OPERATION: &'static str;

    /// The first message as a report.
    fn hello(hello: Self::Hello) -> Self::Report;
    fn heartbeat(trust_stamp: Option<u64>) -> Self::Report;
    fn wrap(report: Self::Report) -> Self::ReportMessage;
    /// Returns `None` for a kind of directive that this version does not know.
    fn unwrap(message: Self::DirectiveMessage) -> Option<Self::Directive>;
    /// Returns the directive if it is the `Welcome` with which a leader accepts a session.
    fn welcome(directive: &Self::Directive) -> Option<&v1::Welcome>;
    /// Whether the peer must give up after this error in an open session.
    fn is_fatal(error: &ClientError) -> bool;
    /// Opens the stream.
    fn call(
        connection: Connection,
        reports: impl Stream<Item = Self::ReportMessage> + Send + 'static,
    ) -> impl Future<Output = Result<Response<Streaming<Self::DirectiveMessage>>, Status>> + Send;
}

#[derive(Clone, Copy, Debug)]
pub struct AgentSide;

impl Side for AgentSide {
    type Hello = v1::AgentHello;
    type Report = v1::agent_report::Report;
    type Directive = v1::agent_directive::Directive;
    type ReportMessage = v1::AgentReport;
    type DirectiveMessage = v1::AgentDirective;
    const OPERATION: &'static str = "keep the agent connected";

    fn hello(hello: Self::Hello) -> Self::Report {
        v1::agent_report::Report::Hello(hello)
    }

    fn heartbeat(trust_stamp: Option<u64>) -> Self::Report {
        v1::agent_report::Report::Heartbeat(v1::Heartbeat {
            trust_stamp,
            ..Default::default()
        })
    }

    fn wrap(report: Self::Report) -> Self::ReportMessage {
        v1::AgentReport {
            report: Some(report),
        }
    }

    fn unwrap(message: Self::DirectiveMessage) -> Option<Self::Directive> {
        message.directive
    }

    fn welcome(directive: &Self::Directive) -> Option<&v1::Welcome> {
        let v1::agent_directive::Directive::Welcome(welcome) = directive else {
            return None;
        };
        Some(welcome)
    }

    /// An agent that gives up stops the workers of all jobs. So it does that only if another agent
    /// has taken over its node, or if it has lost its rights.
    fn is_fatal(error: &ClientError) -> bool {
        matches!(
            error,
            ClientError::Rejected {
                code: Code::Aborted | Code::Unauthenticated | Code::PermissionDenied,
                ..
            }
        )
    }

    async fn call(
        connection: Connection,
        reports: impl Stream<Item = Self::ReportMessage> + Send + 'static,
    ) -> Result<Response<Streaming<Self::DirectiveMessage>>, Status> {
        AgentsClient::new(connection)
            .max_decoding_message_size(MAX_AGENT_MESSAGE_BYTES)
            .session(reports)
            .await
    }
}

#[derive(Clone, Copy, Debug)]
pub struct WorkerSide;

impl Side for WorkerSide {
    type Hello = v1::WorkerHello;
    type Report = v1::worker_report::Report;
    type Directive = v1::worker_directive::Directive;
    type ReportMessage = v1::WorkerReport;
    type DirectiveMessage = v1::WorkerDirective;
    const OPERATION: &'static str = "keep the worker connected";

    fn hello(hello: Self::Hello) -> Self::Report {
        v1::worker_report::Report::Hello(hello)
    }

    fn heartbeat(trust_stamp: Option<u64>) -> Self::Report {
        v1::worker_report::Report::Heartbeat(v1::Heartbeat {
            trust_stamp,
            ..Default::default()
        })
    }

    fn wrap(report: Self::Report) -> Self::ReportMessage {
        v1::WorkerReport {
            report: Some(report),
        }
    }

    fn unwrap(message: Self::DirectiveMessage) -> Option<Self::Directive> {
        message.directive
    }

    fn welcome(directive: &Self::Directive) -> Option<&v1::Welcome> {
        let v1::worker_directive::Directive::Welcome(welcome) = directive else {
            return None;
        };
        Some(welcome)
    }

    /// A worker that gives up affects only its own job, which replaces it.
    fn is_fatal(error: &ClientError) -> bool {
        !error.is_connection_loss()
    }

    async fn call(
        connection: Connection,
        reports: impl Stream<Item = Self::ReportMessage> + Send + 'static,
    ) -> Result<Response<Streaming<Self::DirectiveMessage>>, Status> {
        WorkersClient::new(connection)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .session(reports)
            .await
    }
}
