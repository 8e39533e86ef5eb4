//! Tests that an agent withholds its slots while workers can't start on its node.

use std::fs;
use std::path::Path;

use convoy_proto::v1;
use tokio::time::{Instant, timeout_at};

use crate::coordinator::{Coordinator, DEADLINE, Session};
use crate::processes::{Agent, assignment, fake_worker};

/// Starts an agent whose fake worker runs the shell script `check` for `--check`. The script gets
/// the path `switch` as `$SWITCH`.
fn agent(coordinator: &Coordinator, check: &str, switch: &Path) -> Agent {
    let worker = fake_worker();
    let extra_args = ["--worker-binary", worker.to_str().unwrap()];
    let environment = [("CHECK", Path::new(check)), ("SWITCH", switch)];
    Agent::start_with_env(coordinator, &extra_args, &environment)
}

/// Waits until `slots` slots are withheld, and returns the reason.
async fn wait_for_withheld(session: &mut Session, slots: u32) -> String {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let v1::Withheld {
            slots: reported,
            reason,
        } = timeout_at(deadline, session.withheld()).await.unwrap();
        if reported == slots {
            return reason;
        }
    }
}

#[tokio::test]
async fn slots_are_offered_once_a_worker_could_start() {
    let mut coordinator = Coordinator::start().await;
    let _agent = Agent::start(&coordinator);
    let mut session = coordinator.session().await;
    wait_for_withheld(&mut session, 0).await;
    drop(session);
    let hello = coordinator.session().await.hello;
    assert_eq!(
        hello.withheld,
        Some(v1::Withheld::default()),
        "the next session knows"
    );
}

#[tokio::test]
async fn all_slots_are_withheld_with_a_reason_if_no_worker_can_start() {
    let mut coordinator = Coordinator::start().await;
    let check = "echo 'error: libtorch 2.10.0 was found, 2.11.0 is needed' >&2; exit 1";
    let _agent = agent(&coordinator, check, Path::new("/"));
    let mut session = coordinator.session().await;
    let reason = loop {
        let reason = wait_for_withheld(&mut session, 2).await;
        // Skip reports sent before the first trial finished.
        if !reason.contains("is checking whether") {
            break reason;
        }
    };
    assert_eq!(reason, "libtorch 2.10.0 was found, 2.11.0 is needed");
}

#[tokio::test]
async fn unexpected_worker_exit_triggers_a_new_trial() {
    let mut coordinator = Coordinator::start().await;
    let folder = tempfile::tempdir().unwrap();
    let switch = folder.path().join("broken");
    let check = r#"if [ -e "$SWITCH" ]; then echo 'error: the library is gone' >&2; exit 1; fi"#;
    let _agent = agent(&coordinator, check, &switch);
    let mut session = coordinator.session().await;
    wait_for_withheld(&mut session, 0).await;
    fs::write(&switch, "").unwrap();
    session.set_workers(vec![assignment(0, 1, "exit 3")]).await;
    let reason = wait_for_withheld(&mut session, 2).await;
    assert_eq!(reason, "the library is gone");
}

#[tokio::test]
async fn node_without_the_address_for_its_workers_offers_nothing() {
    let mut coordinator = Coordinator::start().await;
    let worker = fake_worker();
    // Reserved for documentation (RFC 5737), so no host has it.
    let address = ["--advertised-host", "192.0.2.7", "--insecure"];
    let extra_args = [&["--worker-binary", worker.to_str().unwrap()], &address[..]].concat();
    let _agent = Agent::start_with(&coordinator, &extra_args);
    let mut session = coordinator.session().await;
    loop {
        let reason = wait_for_withheld(&mut session, 2).await;
        if reason.starts_with("workers can't listen on 192.0.2.7: ") {
            break;
        }
    }
}

#[tokio::test]
async fn node_with_a_configured_python_offers_slots_without_libtorch() {
    let mut coordinator = Coordinator::start().await;
    let worker = fake_worker();
    let flags = ["--worker-binary", worker.to_str().unwrap(), "--python=true"];
    let check = "echo 'error while loading shared libraries: libtorch_cpu.so: no'; exit 127";
    let _agent = Agent::start_with_env(&coordinator, &flags, &[("CHECK", Path::new(check))]);
    wait_for_withheld(&mut coordinator.session().await, 0).await;
}
