//! Tests of agents that are started with a configuration file.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use convoy_access::ClusterKey;
use convoy_client::CoordinatorAddress;
use convoy_proto::v1::agent_directive::Directive;
use convoy_wire::redirect::Redirect;
use tempfile::TempDir;

use crate::coordinator::{Coordinator, Session};
use crate::processes::{Agent, HOG_MEMORY, WAIT, assignment, fake_worker, worker};

fn folder() -> TempDir {
    tempfile::tempdir().unwrap()
}

/// A two-slot configuration with these coordinators, followed by `extra_lines`.
fn configuration(coordinators: &[&Coordinator], extra_lines: &str) -> String {
    let urls: Vec<&str> = coordinators
        .iter()
        .map(|coordinator| coordinator.url.as_str())
        .collect();
    let worker = fake_worker();
    format!(
        "node_id = \"n7\"\ncoordinators = {urls:?}\nslots = 2\nwork_dir = \"work\"\nworker_binary = {worker:?}\n{extra_lines}\n"
    )
}

async fn run_one(session: &mut Session, script: &str) -> Vec<String> {
    session.set_workers(vec![assignment(0, 1, script)]).await;
    session.started().await;
    session.exited().await.last_lines
}

/// Expects the agent to exit with a runtime error. Returns its log.
async fn expect_failure(agent: Agent) -> String {
    expect_exit_code(1, agent).await
}

/// Expects the agent to reject its configuration. Returns its log.
async fn expect_config_error(agent: Agent) -> String {
    expect_exit_code(2, agent).await
}

async fn expect_exit_code(code: u8, agent: Agent) -> String {
    let expected = format!("exit code {code}");
    assert_eq!(agent.exit().await.message, expected, "{}", agent.log());
    agent.log()
}

#[tokio::test]
async fn hello_reflects_the_configuration() {
    let mut coordinator = Coordinator::start().await;
    let text = configuration(
        &[&coordinator],
        "advertised_address = \"10.9.8.7\"\n[labels]\nrack = \"r1\"\n\"gpu/kind\" = \"h100\"",
    );
    let _agent = Agent::configured(folder(), &text);
    let mut hello = coordinator.session().await.hello;
    // Their values depend on the machine.
    for label in ["convoy/platform", "convoy/uv"] {
        assert!(hello.labels.remove(label).is_some(), "{label}");
    }
    assert_eq!((hello.node_id.as_str(), hello.slots), ("n7", 2));
    assert_eq!(hello.advertised_host, "10.9.8.7");
    let labels: Vec<_> = hello
        .labels
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect();
    assert_eq!(labels, [("gpu/kind", "h100"), ("rack", "r1")]);
}

#[tokio::test]
async fn workers_use_the_configured_addresses_and_log_folder() {
    let mut coordinator = Coordinator::start().await;
    let text = configuration(
        &[&coordinator],
        "interface = \"lo\"\nadvertised_address = \"10.9.8.7\"\ndata_port_range = [7800, 7801]\nlog_dir = \"logs\"\n\
         insecure = true",
    );
    let agent = Agent::configured(folder(), &text);
    let mut session = coordinator.session().await;
    let lines = run_one(&mut session, "exit 0").await;
    let expected = "--advertised-host 10.9.8.7 --listen-host 127.0.0.1 --data-ports 7800-7801 --insecure --parent-pid";
    assert!(lines[0].contains(expected), "{}", lines[0]);
    let folder = agent.folder.path();
    assert!(folder.join("logs/toy-1/worker-0.log").exists());
    assert!(folder.join("work/toy-1/spec.json").exists());
}

#[tokio::test]
async fn agent_authenticates_with_the_key_and_passes_its_path_to_workers() {
    let secret: [u8; 32] = std::array::from_fn(|index| index as u8);
    let key = ClusterKey::new(&secret).unwrap();
    let mut coordinator = Coordinator::start_with_key(Some(key)).await;
    let folder = folder();
    let file = folder.path().join("cluster.key");
    write_key(&file, &secret, 0o600);
    let text = configuration(&[&coordinator], "cluster_key = \"cluster.key\"");
    let _agent = Agent::configured(folder, &text);
    let lines = run_one(&mut coordinator.session().await, "exit 0").await;
    let expected = format!("--cluster-key {} --parent-pid", file.display());
    assert!(lines[0].contains(&expected), "{}", lines[0]);
}

fn write_key(file: &Path, secret: &[u8], mode: u32) {
    fs::write(file, secret).unwrap();
    fs::set_permissions(file, Permissions::from_mode(mode)).unwrap();
}

#[tokio::test]
async fn agent_without_the_key_is_rejected_with_a_hint() {
    let secret: [u8; 32] = std::array::from_fn(|index| index as u8);
    let key = ClusterKey::new(&secret).unwrap();
    let coordinator = Coordinator::start_with_key(Some(key)).await;
    let log = expect_failure(Agent::start(&coordinator)).await;
    assert!(log.contains("--cluster-key FILE"), "{log}");
}

#[tokio::test]
async fn key_that_others_may_read_is_refused_before_anything_is_sent() {
    let coordinator = Coordinator::start().await;
    let folder = folder();
    write_key(&folder.path().join("cluster.key"), &[7; 32], 0o644);
    let text = configuration(&[&coordinator], "cluster_key = \"cluster.key\"");
    let log = expect_failure(Agent::configured(folder, &text)).await;
    assert!(log.contains("has permissions 0644"), "{log}");
}

#[tokio::test]
async fn configuration_error_includes_line_and_column() {
    let coordinator = Coordinator::start().await;
    let text = configuration(&[&coordinator], "labls = {}");
    let log = expect_config_error(Agent::configured(folder(), &text)).await;
    assert!(
        log.contains("agent.toml:6:1: labls: unknown key; did you mean `labels`?"),
        "{log}"
    );
}

#[tokio::test]
async fn error_for_an_unknown_interface_lists_the_known_ones() {
    let coordinator = Coordinator::start().await;
    let text = configuration(&[&coordinator], "interface = \"nowhere7\"");
    let log = expect_failure(Agent::configured(folder(), &text)).await;
    assert!(
        log.contains("network interface nowhere7 does not exist or has no address; available: ")
            && log.contains("lo (127.0.0.1)"),
        "{log}"
    );
}

#[tokio::test]
async fn listening_outside_loopback_requires_a_key_or_insecure() {
    let coordinator = Coordinator::start().await;
    let agent = Agent::start_with(&coordinator, &["--advertised-host", "10.9.8.7"]);
    let log = expect_failure(agent).await;
    assert!(
        log.contains("10.9.8.7 can be reached from other machines")
            && log.contains("--cluster-key FILE"),
        "{log}"
    );
    let text = configuration(&[&coordinator], "listen = \"10.9.8.7\"");
    let log = expect_config_error(Agent::configured(folder(), &text)).await;
    assert!(log.contains("agent.toml:6:10: listen: 10.9.8.7"), "{log}");
}

#[tokio::test]
async fn file_and_flags_do_not_mix() {
    let coordinator = Coordinator::start().await;
    let agent = Agent::start_with(&coordinator, &["--config", "agent.toml"]);
    assert_eq!(agent.exit().await.message, "exit code 2");
    assert!(
        agent.log().contains("cannot be used with"),
        "{}",
        agent.log()
    );
}

#[tokio::test]
async fn only_the_worker_over_its_memory_limit_is_killed() {
    let mut coordinator = Coordinator::start().await;
    let text = configuration(&[&coordinator], "worker_memory_limit_mib = 96");
    let _agent = Agent::configured(folder(), &text);
    let mut session = coordinator.session().await;
    let both = vec![assignment(0, 1, HOG_MEMORY), assignment(1, 2, WAIT)];
    session.set_workers(both).await;
    session.started().await;
    session.started().await;
    let exited = session.exited().await;
    assert_eq!(exited.worker, Some(worker(0, 1)));
    assert!(!exited.clean);
    assert_eq!(
        exited.cause(),
        convoy_proto::v1::ExitCause::OutOfMemoryAgent
    );
    let description = exited.how;
    assert!(
        description.starts_with("it used ")
            && description.contains(
                " MiB of memory, more than the 96 MiB that this node allows (worker_memory_limit_mib)"
            )
            && description.ends_with("killed by signal 9 (SIGKILL)"),
        "{description}"
    );
    session.set_workers(vec![]).await;
    assert_eq!(session.exited().await.how, "killed by signal 15 (SIGTERM)");
}

#[tokio::test]
async fn agent_follows_the_leader_from_coordinator_to_coordinator() {
    let (mut first, mut second) = (Coordinator::start().await, Coordinator::start().await);
    second.reject_all(redirect(&first));
    let text = configuration(&[&second, &first], "");
    let _agent = Agent::configured(folder(), &text);
    let mut session = first.session().await;
    session.set_workers(vec![assignment(0, 1, WAIT)]).await;
    let started = session.started().await;

    first.reject_all(redirect(&second));
    second.accept_all();
    drop(session);
    let mut session = second.session().await;
    assert_eq!(
        session.started().await.pid,
        started.pid,
        "the worker runs on, and the new leader is told of it"
    );
    session.send(Directive::Desired(Default::default())).await;
    assert_eq!(session.exited().await.pid, started.pid);
}

fn redirect(leader: &Coordinator) -> tonic::Status {
    let leader: CoordinatorAddress = leader.url.parse().unwrap();
    Redirect {
        leader: Some(leader),
    }
    .status()
}
