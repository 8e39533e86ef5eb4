//! Tests the HTTP status API as scripts and browsers use it.

use axum::http::HeaderMap;
use convoy_access::Access;
use convoy_access::tokens::{KeyTokens, Scope};
use convoy_coordinator::Coordinator;
use convoy_proto::v1;
use prost::Message as _;

use super::support::{get, listen_for, post, send};
use super::{SPEC, cluster_key, settings, start};

const FAR_FUTURE: u64 = 9_999_999_999;

fn submission() -> String {
    format!(r#"{{"spec": {SPEC}, "workers": 2}}"#)
}

#[tokio::test(flavor = "multi_thread")]
async fn job_lifecycle_is_visible_as_json() {
    let (coordinator, _, _folder) = start().await;
    let server = coordinator.address();
    let submitted = post(server, "/v1/jobs", &submission()).await;
    assert_eq!(submitted.status, 201, "{}", submitted.text);
    assert_eq!(submitted.json()["job"], "talk-1");
    let jobs = get(server, "/v1/jobs?state=open").await.json();
    assert_eq!(jobs["jobs"][0]["state"], "waiting");
    let reason = jobs["jobs"][0]["reason"].as_str().unwrap();
    assert!(reason.starts_with("waiting for 2 worker slots"), "{reason}");
    assert!(jobs["jobs"][0]["submitted_unix_ms"].as_u64() > Some(1_700_000_000_000));
    for part in ["", "/curve", "/history", "/spec", "/checkpoints", "/events"] {
        let response = get(server, &format!("/v1/jobs/talk-1{part}")).await;
        assert_eq!(response.status, 200, "{part}: {}", response.text);
        response.json();
    }
    let cancel = post(server, "/v1/jobs/talk-1/cancel", r#"{"reason": "no more"}"#).await;
    assert_eq!(cancel.status, 204, "{}", cancel.text);
    let job = get(server, "/v1/jobs/talk-1").await.json();
    assert_eq!(
        (&job["state"], &job["reason"]),
        (&"cancelled".into(), &"cancelled: no more".into())
    );
    let events = get(server, "/v1/events?job=talk-1").await.json();
    let events = events["events"].as_array().unwrap();
    let kinds: Vec<&str> = events
        .iter()
        .map(|event| event["kind"].as_str().unwrap())
        .collect();
    assert_eq!(kinds, ["job-submitted", "job-cancelled"]);
    for (query, expected_count) in [
        ("kinds=job-cancelled,job-submitted", 2),
        ("kinds=job-cancelled&job=talk-1", 1),
        ("node=elsewhere", 0),
    ] {
        let events = get(server, &format!("/v1/events?{query}")).await.json();
        assert_eq!(
            events["events"].as_array().unwrap().len(),
            expected_count,
            "{query}"
        );
    }
    let rejected = get(server, "/v1/events?kinds=node-lost,workerlost").await;
    assert_eq!(rejected.status, 400, "{}", rejected.text);
    assert!(rejected.text.contains("worker-lost, "), "{}", rejected.text);
    let newest = get(server, "/v1/jobs?order=newest&limit=1&state=over")
        .await
        .json();
    assert_eq!(newest["jobs"][0]["job"], "talk-1");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_poll_returns_when_the_job_ends() {
    let (coordinator, _, _folder) = start().await;
    let server = coordinator.address();
    post(server, "/v1/jobs", &submission()).await;
    let open = get(server, "/v1/jobs/talk-1?wait=0").await.json();
    assert_eq!(open["state"], "waiting");
    let path = "/v1/jobs/talk-1/cancel";
    let (long_poll, cancelled) = tokio::join!(
        get(server, "/v1/jobs/talk-1?wait=4000000000"),
        post(server, path, r#"{"reason": "no more"}"#)
    );
    assert_eq!(cancelled.status, 204);
    assert_eq!(long_poll.json()["state"], "cancelled", "{}", long_poll.text);
    let ended = get(server, "/v1/jobs/talk-1?wait=20").await.json();
    assert_eq!(ended["state"], "cancelled");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idempotency_key_deduplicates_submissions_and_toml_specs_are_parsed() {
    let (coordinator, _, _folder) = start().await;
    let server = coordinator.address();
    let headers = [
        ("content-type", "application/json"),
        ("idempotency-key", "monday"),
    ];
    for _ in 0..2 {
        let response = send(server, "POST", "/v1/jobs", &headers, &submission()).await;
        assert_eq!(response.json()["job"], "talk-1");
    }
    let toml = "name = \"talk\"\n";
    let response = send(
        server,
        "POST",
        "/v1/jobs?workers=2",
        &[("content-type", "application/toml")],
        toml,
    )
    .await;
    assert_eq!(response.status, 400);
    assert!(
        response.text.contains("model"),
        "names what is missing: {}",
        response.text
    );
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reused_idempotency_key_does_not_suppress_a_different_request() {
    let (coordinator, _, _folder) = start().await;
    let server = coordinator.address();
    let headers = [
        ("content-type", "application/json"),
        ("idempotency-key", "monday"),
    ];
    for job in ["talk-1", "talk-2"] {
        post(server, "/v1/jobs", &submission()).await;
        let (path, body) = (format!("/v1/jobs/{job}/cancel"), r#"{"reason": "no more"}"#);
        for _ in 0..2 {
            assert_eq!(
                send(server, "POST", &path, &headers, body).await.status,
                204
            );
        }
        let job = get(server, &format!("/v1/jobs/{job}")).await.json();
        assert_eq!(job["state"], "cancelled");
    }
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_actions_need_no_body() {
    let (coordinator, _, _folder) = start().await;
    let server = coordinator.address();
    post(server, "/v1/jobs", &submission()).await;
    for (action, state) in [
        ("pause", "paused"),
        ("resume", "waiting"),
        ("cancel", "cancelled"),
    ] {
        let path = format!("/v1/jobs/talk-1/{action}");
        let response = send(server, "POST", &path, &[], "").await;
        assert_eq!(response.status, 204, "{action}: {}", response.text);
        let job = get(server, "/v1/jobs/talk-1").await.json();
        assert_eq!(job["state"], state);
    }
    coordinator.shutdown().await;
}

/// Any web page can send such a request without a CORS preflight, over HTTP/1 and with no content
/// type.
#[tokio::test(flavor = "multi_thread")]
async fn web_pages_cannot_call_grpc_services() {
    let (coordinator, _, _folder) = start().await;
    let server = coordinator.address();
    post(server, "/v1/jobs", &submission()).await;
    let cancel = v1::CancelRequest {
        job_id: "talk-1".to_owned(),
        ..Default::default()
    };
    let mut frame = vec![0, 0, 0, 0, u8::try_from(cancel.encoded_len()).unwrap()];
    cancel.encode(&mut frame).unwrap();
    let frame = String::from_utf8(frame).unwrap();
    for headers in [&[][..], &[("content-type", "application/grpc")]] {
        let response = send(server, "POST", "/convoy.v1.Jobs/Cancel", headers, &frame).await;
        assert_eq!(response.header("grpc-status"), "3", "{}", response.status);
    }
    let job = get(server, "/v1/jobs/talk-1").await.json();
    assert_eq!(job["state"], "waiting");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_are_problem_json_with_a_helpful_detail() {
    let (coordinator, _, _folder) = start().await;
    let server = coordinator.address();
    let json = [("content-type", "application/json")];
    let cases = [
        ("GET", "/v1/jobs/talk-9", "", 404, "there is no job talk-9"),
        ("GET", "/v1/nodes/n9", "", 404, "n9"),
        ("GET", "/v1/jobs?stat=open", "", 400, "stat"),
        ("GET", "/v1/jobs?limit=x", "", 400, "limit"),
        ("GET", "/v1/jobs/talk-9?wait=20", "", 404, "talk-9"),
        ("GET", "/v1/jobs/talk-9?wait=1&stale=ok", "", 400, "leader"),
        ("GET", "/v1/nothing", "", 404, "/openapi.json"),
        ("DELETE", "/v1/jobs", "", 405, "method"),
        ("POST", "/v1/jobs", "{", 400, "the request body is invalid"),
        (
            "POST",
            "/v1/jobs/talk-9/cancel",
            r#"{"reason": "x"}"#,
            404,
            "talk-9",
        ),
    ];
    for (method, path, body, status, expected) in cases {
        let response = send(server, method, path, &json, body).await;
        assert_eq!(
            response.status, status,
            "{method} {path}: {}",
            response.text
        );
        assert_eq!(response.header("content-type"), "application/problem+json");
        assert_eq!(response.json()["status"], status);
        let detail = response.json()["detail"].as_str().unwrap().to_owned();
        assert!(detail.contains(expected), "{method} {path}: {detail}");
    }
    let untyped = send(server, "POST", "/v1/jobs/talk-9/cancel", &[], "{}").await;
    assert_eq!(
        untyped.status, 415,
        "a page could send this without being asked: {}",
        untyped.text
    );
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_streamed_live_and_resume_after_the_last_id() {
    let (coordinator, _, _folder) = start().await;
    let server = coordinator.address();
    let listener = tokio::spawn(listen_for(
        server,
        "/v1/events?after=0",
        None,
        "job-submitted",
    ));
    post(server, "/v1/jobs", &submission()).await;
    let received = listener.await.unwrap();
    let number = received
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("id: "))
        .unwrap();
    post(server, "/v1/jobs/talk-1/cancel", r#"{"reason": "no more"}"#).await;
    // A stream sends an id before its first event, so that it can be resumed even if it ends early.
    let received = listen_for(server, "/v1/events", None, "retry").await;
    assert!(
        received.contains("\nid: ") || received.starts_with("id: "),
        "{received}"
    );
    let received = listen_for(server, "/v1/events", Some(number), "job-cancelled").await;
    assert!(!received.contains("job-submitted"), "{received}");
    let job = listen_for(server, "/v1/jobs/talk-1/live", None, "event: job").await;
    assert!(job.contains(r#""state":"cancelled""#), "{job}");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_health_checks_metrics_openapi_and_the_dashboard() {
    let (coordinator, _, _folder) = start().await;
    let server = coordinator.address();
    post(server, "/v1/jobs", &submission()).await;
    for path in ["/livez", "/readyz"] {
        let response = get(server, path).await;
        assert_eq!(response.status, 200, "{path}: {}", response.text);
    }
    post(server, "/v1/jobs", &submission()).await;
    post(server, "/v1/jobs/talk-2/cancel", "").await;
    // In the Prometheus format, `HELP` and `TYPE` use a counter's full name, including `_total`.
    let plain = get(server, "/metrics").await.text;
    assert!(plain.contains("# HELP convoy_jobs_ended_total "), "{plain}");
    let accept = [("accept", "application/openmetrics-text;version=1.0.0")];
    let metrics = send(server, "GET", "/metrics", &accept, "").await.text;
    for line in [
        "convoy_coordinator_leads 1",
        "convoy_jobs{state=\"waiting\"} 1",
        "# TYPE convoy_jobs_ended counter",
        "convoy_jobs_ended_total{state=\"cancelled\"} 1",
        "convoy_jobs_ended_total{state=\"failed\"} 0",
        "# EOF",
    ] {
        assert!(metrics.contains(line), "{line} is not in {metrics}");
    }
    let openapi = get(server, "/openapi.json").await.json();
    assert_eq!(openapi["openapi"], "3.1.0");
    assert!(openapi["paths"]["/v1/jobs/{job}"]["get"].is_object());
    let page = get(server, "/jobs/talk-1").await;
    assert!(page.text.contains("<html"), "{}", page.text);
    assert!(
        page.header("content-security-policy")
            .contains("default-src 'self'")
    );
    let tag = page.header("etag").to_owned();
    let again = send(server, "GET", "/", &[("if-none-match", &tag)], "").await;
    assert_eq!(again.status, 304);
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_cluster_key_a_token_is_needed_and_a_link_signs_a_browser_in() {
    let (mut keyed, _folder) = settings();
    keyed.access = Access::Keyed(cluster_key());
    let coordinator = Coordinator::start(keyed).await.unwrap();
    let server = coordinator.address();
    let anonymous = get(server, "/v1/jobs").await;
    assert_eq!(anonymous.status, 401);
    assert!(
        anonymous.text.contains("convoy token"),
        "{}",
        anonymous.text
    );
    assert_eq!(get(server, "/metrics").await.status, 401);
    let tokens = KeyTokens::new(&cluster_key());
    let reader = format!("Bearer {}", tokens.issue(Scope::Read, FAR_FUTURE));
    let reader = [
        ("authorization", reader.as_str()),
        ("content-type", "application/json"),
    ];
    assert_eq!(
        send(server, "GET", "/v1/jobs", &reader, "").await.status,
        200
    );
    assert_eq!(
        send(server, "POST", "/v1/jobs", &reader, &submission())
            .await
            .status,
        403
    );
    let token = tokens.issue(Scope::Write, FAR_FUTURE);
    let signed_in = get(server, &format!("/?token={token}")).await;
    assert_eq!(
        (signed_in.status, signed_in.header("location")),
        (303, "./")
    );
    let cookie = cookie(&signed_in.headers);
    let browser = [
        ("cookie", cookie.as_str()),
        ("content-type", "application/json"),
    ];
    let submitted = send(server, "POST", "/v1/jobs", &browser, &submission()).await;
    assert_eq!(submitted.status, 201, "{}", submitted.text);
    coordinator.shutdown().await;
}

/// The `name=value` part of `Set-Cookie`, which a browser sends back.
fn cookie(headers: &HeaderMap) -> String {
    let cookie = headers.get("set-cookie").unwrap().to_str().unwrap();
    cookie.split(';').next().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn spec_is_shown_without_its_signatures_and_tokens() {
    let (coordinator, _, _folder) = start().await;
    let server = coordinator.address();
    let mut body: serde_json::Value = serde_json::from_str(&submission()).unwrap();
    let address = "https://example.com/train.tar";
    let signed = format!("{address}?sig=secret");
    body["spec"]["data"] = serde_json::json!({"format": "images", "train": signed});
    body["spec"]["env"] = serde_json::json!({"HF_TOKEN": "secret"});
    let submitted = post(server, "/v1/jobs", &body.to_string()).await;
    assert_eq!(submitted.status, 201, "{}", submitted.text);
    let shown = get(server, "/v1/jobs/talk-1/spec").await.json();
    assert_eq!(shown["spec"]["data"]["train"], address);
    assert_eq!(shown["redacted"], true);
    for part in ["", "/history", "/spec", "/events"] {
        let response = get(server, &format!("/v1/jobs/talk-1{part}")).await;
        assert!(
            !response.text.contains("secret"),
            "{part}: {}",
            response.text
        );
    }
}
