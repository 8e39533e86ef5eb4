//! What the agent tells over HTTP.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use convoy_access::ClusterKey;
use convoy_access::tokens::{KeyTokens, Scope};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::coordinator::Coordinator;
use crate::processes::{Agent, eventually, fake_worker};

/// Where an agent listens that was told to take any port.
async fn address(agent: &Agent) -> String {
    let told = || {
        let log = agent.log();
        let (_, rest) = log.split_once("tells what it measures address=")?;
        Some(rest.lines().next()?.trim().to_owned())
    };
    eventually("the address of the metrics", || told().is_some()).await;
    told().unwrap()
}

/// Status and everything behind it of an answer to `GET path`.
async fn get(address: &str, path: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: n7\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer.strip_prefix("HTTP/1.1 ").unwrap().to_owned()
}

#[tokio::test]
async fn agent_tells_what_it_measures_and_whether_it_is_ready() {
    let mut coordinator = Coordinator::start().await;
    let worker = fake_worker();
    let metrics = ["--metrics-listen", "127.0.0.1:0"];
    let more = [&["--worker-binary", worker.to_str().unwrap()], &metrics[..]].concat();
    let agent = Agent::start_with(&coordinator, &more);
    let address = address(&agent).await;
    let session = coordinator.session().await;
    let ready = async || get(&address, "/readyz", "").await;
    while !ready().await.starts_with("200 ") {}
    let page = get(&address, "/metrics", "").await;
    assert!(page.starts_with("200 ") && page.contains("text/plain; version=0.0.4"));
    assert!(page.contains("\nconvoy_agent_session_open 1\n"), "{page}");
    assert!(page.contains("\nconvoy_agent_slots 2\n"), "{page}");

    drop(session);
    coordinator.vanish();
    let why = loop {
        let answer = ready().await;
        if answer.starts_with("503 ") {
            break answer;
        }
    };
    assert!(why.contains("no session with a coordinator: "), "{why}");
    assert!(get(&address, "/livez", "").await.starts_with("200 "));
    assert!(get(&address, "/", "").await.starts_with("404 "));
}

#[tokio::test]
async fn metrics_need_a_token_of_the_cluster_key_where_other_hosts_can_ask() {
    let secret: [u8; 32] = std::array::from_fn(|at| at as u8);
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
    let refused = get(&address, "/metrics", "").await;
    assert!(refused.starts_with("401 "), "{refused}");
    assert!(refused.contains("www-authenticate: Bearer"), "{refused}");
    assert!(get(&address, "/livez", "").await.starts_with("200 "));
    let token = KeyTokens::new(&key).issue(Scope::Read, u64::MAX);
    let shown = format!("Authorization: Bearer {token}\r\n");
    let page = get(&address, "/metrics", &shown).await;
    assert!(
        page.starts_with("200 ") && page.contains("convoy_agent_slots 1"),
        "{page}"
    );
}
