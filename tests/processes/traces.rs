//! Tests the export of jobs as OpenTelemetry traces to mock collectors.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpListener as Listener, TcpStream};
use std::sync::{Arc, Mutex};

use harness::coordinators::Coordinators;
use harness::{Run, TestBench, convoy, eventually, signal};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, async_trait};

use super::unchanged;
use crate::leaders::spec;

/// A gRPC collector that stores the spans it receives.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Span>>>);

#[async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let spans = spans(request.into_inner());
        self.0.lock().unwrap().extend(spans);
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn spans(request: ExportTraceServiceRequest) -> Vec<Span> {
    let resources = request.resource_spans.into_iter();
    let scopes = resources.flat_map(|resource| resource.scope_spans);
    scopes.flat_map(|scope| scope.spans).collect()
}

/// Fixture: a coordinator that exports traces, with a job cancelled before it got workers.
struct CancelledJob {
    run: Run,
    _coordinators: Coordinators,
}

impl CancelledJob {
    fn start(collector: &str, protocol: &str) -> Self {
        let (bench, coordinators) = (TestBench::new(), Coordinators::prepare_single());
        let mut command = coordinators.command(1);
        command
            .arg("--create-cluster")
            .env("OTEL_EXPORTER_OTLP_ENDPOINT", collector)
            .env("OTEL_EXPORTER_OTLP_PROTOCOL", protocol);
        let run = Run::start(command, coordinators.folder());
        let endpoint = coordinators.endpoint(1);
        let address = endpoint.strip_prefix("http://").unwrap();
        eventually("the coordinator leads", || {
            let cluster = http_request(address, "GET", "/v1/cluster", "");
            cluster.is_some_and(|response| response.contains("\"leader\":1,"))
        });
        let job = format!("{{\"spec\": {}, \"workers\": 1}}", spec(&bench, 1));
        post(address, "/v1/jobs", &job);
        post(address, "/v1/jobs/tiny-1/cancel", "{}");
        Self {
            run,
            _coordinators: coordinators,
        }
    }
}

/// Returns the raw response, or `None` if the coordinator is not listening.
fn http_request(address: &str, method: &str, path: &str, body: &str) -> Option<String> {
    let length = body.len();
    let mut stream = TcpStream::connect(address).ok()?;
    write!(stream, "{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    Some(response)
}

fn post(address: &str, path: &str, body: &str) {
    let response = http_request(address, "POST", path, body).unwrap();
    assert!(
        response.split(' ').nth(1).unwrap().starts_with('2'),
        "{response}"
    );
}

fn accept(listener: &Listener) -> TcpStream {
    listener.set_nonblocking(true).unwrap();
    let mut accepted = None;
    eventually("a connection to the collector", || {
        accepted = listener.accept().ok();
        accepted.is_some()
    });
    let (stream, _) = accepted.unwrap();
    stream.set_nonblocking(false).unwrap();
    stream
}

/// Reads one export request and replies that one span was rejected. Returns the request's head and
/// spans.
fn serve_export(mut stream: TcpStream) -> (String, Vec<Span>) {
    let mut request = BufReader::new(&stream);
    let (mut head, mut length) = (String::new(), 0);
    while !head.ends_with("\r\n\r\n") {
        let from = head.len();
        assert_ne!(request.read_line(&mut head).unwrap(), 0, "{head}");
        if let Some(value) = head[from..].to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
    }
    let mut body = vec![0; length];
    request.read_exact(&mut body).unwrap();
    let response = ExportTraceServiceResponse {
        partial_success: Some(ExportTracePartialSuccess {
            rejected_spans: 1,
            error_message: "too old".to_owned(),
        }),
    };
    let response = response.encode_to_vec();
    let length = response.len();
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
    )
    .unwrap();
    stream.write_all(&response).unwrap();
    let sent = ExportTraceServiceRequest::decode(body.as_slice()).unwrap();
    (head, spans(sent))
}

#[test]
fn spans_are_exported_over_http_and_rejections_are_logged() {
    let listener = Listener::bind("127.0.0.1:0").unwrap();
    let collector = format!("http://{}", listener.local_addr().unwrap());
    let fixture = CancelledJob::start(&collector, "http/protobuf");
    let mut names = Vec::new();
    while names.len() < 2 {
        let (head, spans) = serve_export(accept(&listener));
        assert!(head.starts_with("POST /v1/traces HTTP/1.1\r\n"), "{head}");
        names.extend(spans.into_iter().map(|span| span.name));
    }
    assert_eq!(names, ["waiting", "job"]);
    signal(fixture.run.pid(), "TERM");
    let log = fixture.run.wait().text;
    assert!(log.contains("rejected_spans=1"), "{log}");
}

#[test]
fn export_in_flight_at_shutdown_is_not_sent_again() {
    let listener = Listener::bind("127.0.0.1:0").unwrap();
    let collector = format!("http://{}", listener.local_addr().unwrap());
    let fixture = CancelledJob::start(&collector, "http/protobuf");
    let _unanswered = accept(&listener);
    signal(fixture.run.pid(), "TERM");
    let outcome = fixture.run.wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    let second_export = listener.accept().map_err(|error| error.kind());
    assert_eq!(second_export.err(), Some(ErrorKind::WouldBlock));
}

#[test]
fn https_collector_address_uses_tls() {
    for protocol in ["grpc", "http/protobuf"] {
        let listener = Listener::bind("127.0.0.1:0").unwrap();
        let collector = format!("https://{}", listener.local_addr().unwrap());
        let _fixture = CancelledJob::start(&collector, protocol);
        let mut first = [0];
        accept(&listener).read_exact(&mut first).unwrap();
        // 22 is the content type of a TLS handshake record (RFC 8446, 5.1).
        assert_eq!(first, [22], "{protocol}");
    }
}

#[test]
fn run_is_one_trace_with_contiguous_phase_spans() {
    let runtime = Runtime::new().unwrap();
    let collector = Collector::default();
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let service = TraceServiceServer::new(collector.clone());
    let server = Server::builder().add_service(service);
    runtime.spawn(server.serve_with_incoming(TcpIncoming::from(listener)));

    let bench = TestBench::new();
    let mut command = convoy();
    command.env("OTEL_EXPORTER_OTLP_ENDPOINT", address);
    let run = bench.run_with(command, &bench.spec(2, unchanged), 2, &[]);
    let result = run.wait();
    assert_eq!(result.code, Some(0), "{}", result.text);

    let spans = collector.0.lock().unwrap().clone();
    let names: Vec<_> = spans.iter().map(|span| span.name.as_str()).collect();
    assert_eq!(names, ["waiting", "forming", "training", "job"]);
    let traces: BTreeSet<_> = spans.iter().map(|span| &span.trace_id).collect();
    assert_eq!(traces.len(), 1);
    let (job_span, phases) = spans.split_last().unwrap();
    for pair in phases.windows(2) {
        assert_eq!(pair[0].end_time_unix_nano, pair[1].start_time_unix_nano);
    }
    let last = phases.last().unwrap();
    assert_eq!(last.end_time_unix_nano, job_span.end_time_unix_nano);
}
