//! Tests of the agent's HTTP metrics and health endpoints.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use convoy_access::ClusterKey;
use convoy_access::tokens::{KeyTokens, Scope};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::coordinator::Coordinator;
use crate::processes::{Agent, eventually, fake_worker};

/// Reads the metrics address from the log of an agent that was started with port 0.
async fn address(agent: &Agent) -> String {
    let logged_address = || {
        let log = agent.log();
        let (_, rest) = log.split_once("serving metrics address=")?;
        Some(rest.lines().next()?.trim().to_owned())
    };
    eventually("the address of the metrics", || logged_address().is_some()).await;
    logged_address().unwrap()
}

/// Sends `GET path` and returns the raw response, starting at the status code.
async fn get(address: &str, path: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: n7\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response.strip_prefix("HTTP/1.1 ").unwrap().to_owned()
}

#[tokio::test]
async fn agent_serves_metrics_and_readiness() {
    let mut coordinator = Coordinator::start().await;
    let worker = fake_worker();
    let metrics = ["--metrics-listen", "127.0.0.1:0"];
    let extra_args = [&["--worker-binary", worker.to_str().unwrap()], &metrics[..]].concat();
    let agent = Agent::start_with(&coordinator, &extra_args);
    let address = address(&agent).await;
    let session = coordinator.session().await;
    let ready = async || get(&address, "/readyz", "").await;
    while !ready().await.starts_with("200 ") {}
    let page = get(&address, "/metrics", "").await;
    assert!(page.starts_with("200 ") && page.contains("text/plain; version=0.0.4"));
    assert!(page.contains("\nconvoy_agent_session_open 1\n"), "{page}");
    assert!(page.contains("\nconvoy_agent_slots 2\n"), "{page}");

    drop(session);
    coordinator.shut_down();
    let not_ready = loop {
        let response = ready().await;
        if response.starts_with("503 ") {
            break response;
        }
    };
    assert!(
        not_ready.contains("no session with a coordinator: "),
        "{not_ready}"
    );
    assert!(get(&address, "/livez", "").await.starts_with("200 "));
    assert!(get(&address, "/", "").await.starts_with("404 "));
}

#[tokio::test]
async fn metrics_require_a_token_outside_loopback() {
    let secret: [u8; 32] = std::array::from_fn(|index| index as u8);
    let key = ClusterKey::new(&secret).unwrap();
    let coordinator = Coordinator::start_with_key(Some(key.clone())).await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("cluster.key");
    fs::write(&file, secret).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    let text = format!(
        "node_id = \"n7\"\ncoordinators = [{:?}]\nslots = 1\nwork_dir = \"work\"\ncluster_key = \"cluster.key\"\n\
         metrics_listen = \"0.0.0.0:0\"\n",
        coordinator.url
    );
    let agent = Agent::configured(folder, &text);
    let address = address(&agent).await.replace("0.0.0.0", "127.0.0.1");
    let rejected = get(&address, "/metrics", "").await;
    assert!(rejected.starts_with("401 "), "{rejected}");
    assert!(rejected.contains("www-authenticate: Bearer"), "{rejected}");
    assert!(get(&address, "/livez", "").await.starts_with("200 "));
    let token = KeyTokens::new(&key).issue(Scope::Read, u64::MAX);
    let authorization = format!("Authorization: Bearer {token}\r\n");
    let page = get(&address, "/metrics", &authorization).await;
    assert!(
        page.starts_with("200 ") && page.contains("convoy_agent_slots 1"),
        "{page}"
    );
}
