//! The status API, asked as scripts and browsers do.

use axum::http::HeaderMap;
use convoy_access::Access;
use convoy_access::tokens::{KeyTokens, Scope};
use convoy_coordinator::Coordinator;
use convoy_proto::v1;
use prost::Message as _;

use super::support::{get, listen_for, post, send};
use super::{SPEC, cluster_key, settings, start};

const FAR: u64 = 9_999_999_999;

fn submission() -> String {
    format!(r#"{{"spec": {SPEC}, "workers": 2}}"#)
}

#[tokio::test(flavor = "multi_thread")]
async fn life_of_a_job_is_seen_in_json() {
    let (coordinator, _, _folder) = start().await;
    let to = coordinator.address();
    let submitted = post(to, "/v1/jobs", &submission()).await;
    assert_eq!(submitted.status, 201, "{}", submitted.text);
    assert_eq!(submitted.json()["job"], "talk-1");
    let jobs = get(to, "/v1/jobs?state=open").await.json();
    assert_eq!(jobs["jobs"][0]["state"], "waiting");
    let reason = jobs["jobs"][0]["reason"].as_str().unwrap();
    assert!(reason.starts_with("waits for 2 worker slots"), "{reason}");
    assert!(jobs["jobs"][0]["submitted_unix_ms"].as_u64() > Some(1_700_000_000_000));
    for part in ["", "/curve", "/history", "/spec", "/checkpoints", "/events"] {
        let answer = get(to, &format!("/v1/jobs/talk-1{part}")).await;
        assert_eq!(answer.status, 200, "{part}: {}", answer.text);
        answer.json();
    }
    let cancel = post(to, "/v1/jobs/talk-1/cancel", r#"{"reason": "no more"}"#).await;
    assert_eq!(cancel.status, 204, "{}", cancel.text);
    let job = get(to, "/v1/jobs/talk-1").await.json();
    assert_eq!(
        (&job["state"], &job["reason"]),
        (&"cancelled".into(), &"cancelled: no more".into())
    );
    let events = get(to, "/v1/events?job=talk-1").await.json();
    let events = events["events"].as_array().unwrap();
    let kinds: Vec<&str> = events
        .iter()
        .map(|event| event["kind"].as_str().unwrap())
        .collect();
    assert_eq!(kinds, ["job-submitted", "job-cancelled"]);
    for (wanted, found) in [
        ("kinds=job-cancelled,job-submitted", 2),
        ("kinds=job-cancelled&job=talk-1", 1),
        ("node=elsewhere", 0),
    ] {
        let events = get(to, &format!("/v1/events?{wanted}")).await.json();
        assert_eq!(
            events["events"].as_array().unwrap().len(),
            found,
            "{wanted}"
        );
    }
    let refused = get(to, "/v1/events?kinds=node-lost,workerlost").await;
    assert_eq!(refused.status, 400, "{}", refused.text);
    assert!(refused.text.contains("worker-lost, "), "{}", refused.text);
    let newest = get(to, "/v1/jobs?order=newest&limit=1&state=over")
        .await
        .json();
    assert_eq!(newest["jobs"][0]["job"], "talk-1");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_waits_for_a_job_is_answered_when_it_ends() {
    let (coordinator, _, _folder) = start().await;
    let to = coordinator.address();
    post(to, "/v1/jobs", &submission()).await;
    let open = get(to, "/v1/jobs/talk-1?wait=0").await.json();
    assert_eq!(open["state"], "waiting");
    let path = "/v1/jobs/talk-1/cancel";
    let (waited, cancelled) = tokio::join!(
        get(to, "/v1/jobs/talk-1?wait=4000000000"),
        post(to, path, r#"{"reason": "no more"}"#)
    );
    assert_eq!(cancelled.status, 204);
    assert_eq!(waited.json()["state"], "cancelled", "{}", waited.text);
    let over = get(to, "/v1/jobs/talk-1?wait=20").await.json();
    assert_eq!(over["state"], "cancelled");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn submission_with_the_same_key_is_one_and_a_spec_may_come_as_its_file() {
    let (coordinator, _, _folder) = start().await;
    let to = coordinator.address();
    let headers = [
        ("content-type", "application/json"),
        ("idempotency-key", "monday"),
    ];
    for _ in 0..2 {
        let answer = send(to, "POST", "/v1/jobs", &headers, &submission()).await;
        assert_eq!(answer.json()["job"], "talk-1");
    }
    let toml = "name = \"talk\"\n";
    let answer = send(
        to,
        "POST",
        "/v1/jobs?workers=2",
        &[("content-type", "application/toml")],
        toml,
    )
    .await;
    assert_eq!(answer.status, 400);
    assert!(
        answer.text.contains("model"),
        "names what is missing: {}",
        answer.text
    );
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_good_for_one_request_and_hides_no_other() {
    let (coordinator, _, _folder) = start().await;
    let to = coordinator.address();
    let headers = [
        ("content-type", "application/json"),
        ("idempotency-key", "monday"),
    ];
    for job in ["talk-1", "talk-2"] {
        post(to, "/v1/jobs", &submission()).await;
        let (path, why) = (format!("/v1/jobs/{job}/cancel"), r#"{"reason": "no more"}"#);
        for _ in 0..2 {
            assert_eq!(send(to, "POST", &path, &headers, why).await.status, 204);
        }
        let job = get(to, &format!("/v1/jobs/{job}")).await.json();
        assert_eq!(job["state"], "cancelled");
    }
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn orders_need_no_body() {
    let (coordinator, _, _folder) = start().await;
    let to = coordinator.address();
    post(to, "/v1/jobs", &submission()).await;
    for (order, state) in [
        ("pause", "paused"),
        ("resume", "waiting"),
        ("cancel", "cancelled"),
    ] {
        let path = format!("/v1/jobs/talk-1/{order}");
        let answer = send(to, "POST", &path, &[], "").await;
        assert_eq!(answer.status, 204, "{order}: {}", answer.text);
        let job = get(to, "/v1/jobs/talk-1").await.json();
        assert_eq!(job["state"], state);
    }
    coordinator.shutdown().await;
}

/// As a page of any site can send it without being asked: the browser speaks HTTP/1 and names no type.
#[tokio::test(flavor = "multi_thread")]
async fn pages_call_no_grpc_service() {
    let (coordinator, _, _folder) = start().await;
    let to = coordinator.address();
    post(to, "/v1/jobs", &submission()).await;
    let cancel = v1::CancelRequest {
        job_id: "talk-1".to_owned(),
        ..Default::default()
    };
    let mut frame = vec![0, 0, 0, 0, u8::try_from(cancel.encoded_len()).unwrap()];
    cancel.encode(&mut frame).unwrap();
    let frame = String::from_utf8(frame).unwrap();
    for headers in [&[][..], &[("content-type", "application/grpc")]] {
        let answer = send(to, "POST", "/convoy.v1.Jobs/Cancel", headers, &frame).await;
        assert_eq!(answer.header("grpc-status"), "3", "{}", answer.status);
    }
    let job = get(to, "/v1/jobs/talk-1").await.json();
    assert_eq!(job["state"], "waiting");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_are_problems_that_say_what_to_do() {
    let (coordinator, _, _folder) = start().await;
    let to = coordinator.address();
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
        ("POST", "/v1/jobs", "{", 400, "makes no sense"),
        (
            "POST",
            "/v1/jobs/talk-9/cancel",
            r#"{"reason": "x"}"#,
            404,
            "talk-9",
        ),
    ];
    for (method, path, body, status, word) in cases {
        let answer = send(to, method, path, &json, body).await;
        assert_eq!(answer.status, status, "{method} {path}: {}", answer.text);
        assert_eq!(answer.header("content-type"), "application/problem+json");
        assert_eq!(answer.json()["status"], status);
        let detail = answer.json()["detail"].as_str().unwrap().to_owned();
        assert!(detail.contains(word), "{method} {path}: {detail}");
    }
    let text = send(to, "POST", "/v1/jobs/talk-9/cancel", &[], "{}").await;
    assert_eq!(
        text.status, 415,
        "a page could send this without being asked: {}",
        text.text
    );
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_come_as_they_happen_and_go_on_where_a_stream_ended() {
    let (coordinator, _, _folder) = start().await;
    let to = coordinator.address();
    let listens = tokio::spawn(listen_for(to, "/v1/events?after=0", None, "job-submitted"));
    post(to, "/v1/jobs", &submission()).await;
    let heard = listens.await.unwrap();
    let number = heard
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("id: "))
        .unwrap();
    post(to, "/v1/jobs/talk-1/cancel", r#"{"reason": "no more"}"#).await;
    // Also one that ends before its first event.
    let heard = listen_for(to, "/v1/events", None, "retry").await;
    assert!(
        heard.contains("\nid: ") || heard.starts_with("id: "),
        "{heard}"
    );
    let heard = listen_for(to, "/v1/events", Some(number), "job-cancelled").await;
    assert!(!heard.contains("job-submitted"), "{heard}");
    let job = listen_for(to, "/v1/jobs/talk-1/live", None, "event: job").await;
    assert!(job.contains(r#""state":"cancelled""#), "{job}");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_that_watch_find_health_figures_a_description_and_pages() {
    let (coordinator, _, _folder) = start().await;
    let to = coordinator.address();
    post(to, "/v1/jobs", &submission()).await;
    for path in ["/livez", "/readyz"] {
        let answer = get(to, path).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.text);
    }
    post(to, "/v1/jobs", &submission()).await;
    post(to, "/v1/jobs/talk-2/cancel", "").await;
    // In the Prometheus format, help and type stand under the full name of a counter.
    let plain = get(to, "/metrics").await.text;
    assert!(plain.contains("# HELP convoy_jobs_ended_total "), "{plain}");
    let accept = [("accept", "application/openmetrics-text;version=1.0.0")];
    let metrics = send(to, "GET", "/metrics", &accept, "").await.text;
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
    let described = get(to, "/openapi.json").await.json();
    assert_eq!(described["openapi"], "3.1.0");
    assert!(described["paths"]["/v1/jobs/{job}"]["get"].is_object());
    let page = get(to, "/jobs/talk-1").await;
    assert!(page.text.contains("<html"), "{}", page.text);
    assert!(
        page.header("content-security-policy")
            .contains("default-src 'self'")
    );
    let tag = page.header("etag").to_owned();
    let again = send(to, "GET", "/", &[("if-none-match", &tag)], "").await;
    assert_eq!(again.status, 304);
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_cluster_key_a_token_is_needed_and_a_link_signs_a_browser_in() {
    let (mut keyed, _folder) = settings();
    keyed.access = Access::Keyed(cluster_key());
    let coordinator = Coordinator::start(keyed).await.unwrap();
    let to = coordinator.address();
    let stranger = get(to, "/v1/jobs").await;
    assert_eq!(stranger.status, 401);
    assert!(stranger.text.contains("convoy token"), "{}", stranger.text);
    assert_eq!(get(to, "/metrics").await.status, 401);
    let tokens = KeyTokens::new(&cluster_key());
    let reader = format!("Bearer {}", tokens.issue(Scope::Read, FAR));
    let reader = [
        ("authorization", reader.as_str()),
        ("content-type", "application/json"),
    ];
    assert_eq!(send(to, "GET", "/v1/jobs", &reader, "").await.status, 200);
    assert_eq!(
        send(to, "POST", "/v1/jobs", &reader, &submission())
            .await
            .status,
        403
    );
    let token = tokens.issue(Scope::Write, FAR);
    let signed_in = get(to, &format!("/?token={token}")).await;
    assert_eq!(
        (signed_in.status, signed_in.header("location")),
        (303, "./")
    );
    let cookie = cookie(&signed_in.headers);
    let browser = [
        ("cookie", cookie.as_str()),
        ("content-type", "application/json"),
    ];
    let submitted = send(to, "POST", "/v1/jobs", &browser, &submission()).await;
    assert_eq!(submitted.status, 201, "{}", submitted.text);
    coordinator.shutdown().await;
}

/// As a browser sends it back.
fn cookie(headers: &HeaderMap) -> String {
    let cookie = headers.get("set-cookie").unwrap().to_str().unwrap();
    cookie.split(';').next().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn spec_is_shown_without_its_signatures_and_tokens() {
    let (coordinator, _, _folder) = start().await;
    let to = coordinator.address();
    let mut body: serde_json::Value = serde_json::from_str(&submission()).unwrap();
    let address = "https://example.com/train.tar";
    let signed = format!("{address}?sig=secret");
    body["spec"]["data"] = serde_json::json!({"format": "images", "train": signed});
    body["spec"]["env"] = serde_json::json!({"HF_TOKEN": "secret"});
    let submitted = post(to, "/v1/jobs", &body.to_string()).await;
    assert_eq!(submitted.status, 201, "{}", submitted.text);
    let shown = get(to, "/v1/jobs/talk-1/spec").await.json();
    assert_eq!(shown["spec"]["data"]["train"], address);
    assert_eq!(shown["redacted"], true);
    for part in ["", "/history", "/spec", "/events"] {
        let answer = get(to, &format!("/v1/jobs/talk-1{part}")).await;
        assert!(!answer.text.contains("secret"), "{part}: {}", answer.text);
    }
}
