//! Tests of a multi-user cluster: one-command joins, users, encryption, certificate renewal, and
//! migration from a shared key to certificates. Hosts are identified by number.

mod rotation;

use std::fs;
use std::path::Path;

use harness::capture::{Capture, RING_HELLO, RING_SUM_HEADER};
use harness::{IMAGES, Team, eventually, spec, write_dataset};
use serde_json::Value;

use super::ENDLESS_EPOCHS;

const INIT: &str = "convoy cluster init";
const COORDINATOR_FILE: &str = "state/convoy/coordinator/coordinator.toml";
const NODE_CERTIFICATE: &str = "state/convoy/node/.credentials/node.pem";

/// A secret passed in the spec's `[env]` table.
const SECRET: &str = "hf_nobody_may_read_this";

/// Writes a dataset and a spec to a host's home folder.
fn write_job(team: &Team, host: u8, epochs: u32) {
    let home = team.network().host(host).outer_folder();
    write_dataset(&home.join("data"), IMAGES);
    let text = format!("{}[env]\nHF_TOKEN = \"{SECRET}\"\n", spec(epochs));
    fs::write(home.join("tiny.toml"), text).unwrap();
}

fn count_where(list: &Value, key: &str, value: &str) -> usize {
    list.as_array()
        .into_iter()
        .flatten()
        .filter(|item| item[key] == value)
        .count()
}

fn count_events(team: &Team, kind: &str) -> usize {
    let lines = team.run(1, "convoy events --job tiny-1 --since-event 0 -o json");
    lines.matches(&format!(r#""kind":"{kind}""#)).count()
}

fn await_members(team: &Team, host: u8, coordinators: usize, nodes: usize) {
    eventually("all coordinators to vote and all nodes to live", || {
        count_where(
            &team.json(host, "convoy cluster status")["coordinators"],
            "standing",
            "voter",
        ) == coordinators
            && count_where(&team.json(host, "convoy nodes")["nodes"], "state", "alive") == nodes
    });
}

/// Waits until the job completes another step with the given number of workers.
fn wait_for_progress(team: &Team, host: u8, workers: usize) {
    let step = || {
        let job = team.json(host, "convoy describe tiny-1");
        let has_all_workers = job["reason"]
            .as_str()?
            .contains(&format!("training with {workers} worker"));
        job["progress"]["step"].as_u64().filter(|_| has_all_workers)
    };
    let mut first = None;
    eventually("the job to go on", || {
        step().is_some_and(|step| step > *first.get_or_insert(step))
    });
}

fn edit(file: &Path, change: impl Fn(String) -> String) {
    fs::write(file, change(fs::read_to_string(file).unwrap())).unwrap();
}

fn middle_bytes(file: &Path) -> Vec<u8> {
    let bytes = fs::read(file).unwrap();
    bytes[bytes.len() / 2..][..32].to_vec()
}

const LAPTOP: u8 = 7;

/// The laptop reaches one follower and nothing else, as through a forwarded port.
fn log_in_through_a_follower(team: &Team, login: &str) {
    let mut route = team.network().host(LAPTOP).command(Path::new("sh"));
    let routes = "ip route del 10.0.0.0/24 && ip route add 10.0.0.2 dev eth0 && ip address add 10.0.1.1/32 dev lo";
    assert!(route.args(["-c", routes]).status().unwrap().success());
    team.run(LAPTOP, &login.replace("10.0.0.1", "10.0.0.2"));
    edit(
        &team
            .network()
            .host(LAPTOP)
            .outer_folder()
            .join("config/convoy/config.toml"),
        |text| {
            text.replace("\"http://10.0.0.1:7700\", ", "")
                .replace(", \"http://10.0.0.3:7700\"", "")
        },
    );
}

/// Checks what members and admins may do, and that a member can't remove the admin's job. Requires
/// the member's job `tiny-1` to be finished.
fn check_job_permissions(team: &Team) {
    let expect_error = |host, line| team.try_run(host, line).unwrap_err();
    assert!(
        expect_error(LAPTOP, "convoy drain gpu-4").contains("the request needs the role admin")
    );
    assert!(expect_error(1, "convoy user revoke admin").contains("lock yourself out"));
    assert!(expect_error(1, "convoy resubmit tiny-1").contains("--as-admin"));
    team.run(1, "convoy resubmit tiny-1 --as-admin");
    team.run(1, "convoy cancel tiny-2");
    assert!(expect_error(LAPTOP, "convoy rm tiny-1 tiny-2").contains("nothing was removed"));
    let pruned = team.run(LAPTOP, "convoy prune --older-than 0s");
    assert!(
        pruned.contains("tiny-1") && !pruned.contains("tiny-2"),
        "{pruned}"
    );
}

fn remove_coordinator(team: &Team, login: &str) {
    team.run(1, "convoy cluster remove 3");
    let file = team
        .network()
        .host(1)
        .outer_folder()
        .join("config/convoy/config.toml");
    eventually("a login to store the two that are left", || {
        team.run(1, login);
        fs::read_to_string(&file)
            .unwrap()
            .matches("http://")
            .count()
            == 2
    });
}

#[test]
fn hosts_join_with_one_command_each_and_all_traffic_is_encrypted() {
    let Some(mut team) = Team::new(LAPTOP) else {
        return;
    };
    let capture = Capture::start(team.network());
    team.start(1, INIT);
    let lines =
        [".coordinator.", ".node.", "convoy login"].map(|pattern| team.wait_for_line(1, pattern));
    team.wait_for_line(1, "coordinator listens");
    for host in 2..=6 {
        match host {
            2 | 3 => team.start(host, &lines[0]),
            // All test hosts share a hostname, so nodes need explicit names.
            _ => team.start(host, &format!("{} --name gpu-{host} --slots 1", lines[1])),
        }
    }
    await_members(&team, 1, 3, 3);

    let login = team.run(1, "convoy user add member");
    log_in_through_a_follower(&team, &login);
    write_job(&team, LAPTOP, 2);
    team.run(LAPTOP, "convoy submit tiny.toml --workers 2 --wait --plain");
    assert_eq!(
        team.json(LAPTOP, "convoy describe tiny-1")["owner"],
        "member"
    );
    team.run(LAPTOP, "convoy fetch tiny-1");
    team.run(LAPTOP, "convoy audit tiny-1");
    assert!(
        team.run(LAPTOP, "convoy logs tiny-1")
            .contains("training begins")
    );
    check_job_permissions(&team);
    remove_coordinator(&team, &lines[2]);

    // Send a plaintext request to prove that the capture works and to mark its end.
    let result = team.try_run(
        4,
        "convoy describe plain-marker --coordinator http://10.0.0.1:7700",
    );
    assert!(result.unwrap_err().contains("convoy login"));
    eventually("the capture to hold the plaintext call", || {
        capture.contains(b"plain-marker")
    });
    let home = team.network().host(LAPTOP).outer_folder();
    let tokens = lines
        .iter()
        .chain([&login])
        .map(|line| line.rsplit('.').next().unwrap().into());
    let mut secrets: Vec<Vec<u8>> = tokens.collect();
    secrets.extend([SECRET, "small_cnn", "PRIVATE KEY"].map(Vec::from));
    secrets.extend(
        ["data/train-images-idx3-ubyte", "tiny-1-step-20.safetensors"]
            .map(|file| middle_bytes(&home.join(file))),
    );
    secrets.push(RING_SUM_HEADER.into());
    assert!(capture.contains(RING_HELLO));
    for secret in secrets {
        assert!(
            !capture.contains(&secret),
            "{}",
            String::from_utf8_lossy(&secret)
        );
    }
}

#[test]
fn spec_turns_the_encryption_of_its_ring_off_and_the_weights_stay_the_same() {
    let Some(mut team) = Team::new(3) else { return };
    team.start(1, INIT);
    let join = team.wait_for_line(1, ".node.");
    team.wait_for_line(1, "coordinator listens");
    for host in [2, 3] {
        team.start(host, &format!("{join} --name gpu-{host} --slots 1"));
    }
    await_members(&team, 1, 1, 2);
    write_job(&team, 1, 1);
    let [encrypted, plain] = [(1, true), (2, false)].map(|(number, encrypt)| {
        let capture = Capture::start(team.network());
        let flags = format!("--set elastic.min_workers=2 --set ring.encrypt={encrypt}");
        team.run(
            1,
            &format!("convoy submit tiny.toml --workers 2 --wait --plain {flags}"),
        );
        assert!(capture.contains(RING_HELLO));
        assert_eq!(capture.contains(RING_SUM_HEADER), !encrypt);
        let job = team.json(1, &format!("convoy describe tiny-{number}"));
        job["checkpoints"][0]["weights_sha256"]
            .as_str()
            .unwrap()
            .to_owned()
    });
    assert_eq!(encrypted, plain);
}

#[test]
#[ignore = "over ten seconds"]
fn long_certificates_are_renewed_while_a_job_trains_and_a_revoked_node_leaves() {
    let Some(mut team) = Team::new(2) else { return };
    team.start(1, INIT);
    let join = format!("{} --name gpu", team.wait_for_line(1, ".node."));
    team.wait_for_line(1, "coordinator listens");
    team.stop(1);
    edit(
        &team.network().host(1).outer_folder().join(COORDINATOR_FILE),
        |text| text + "certificate_lifetime_s = 8\n",
    );
    team.start(1, INIT);
    await_members(&team, 1, 1, 0);
    team.start(2, &join);
    await_members(&team, 1, 1, 1);
    let file = team.network().host(2).outer_folder().join(NODE_CERTIFICATE);
    let mut certificates = std::collections::BTreeSet::new();
    write_job(&team, 1, ENDLESS_EPOCHS);
    team.run(1, "convoy submit tiny.toml --workers 1");
    eventually(
        "two renewals, by which the first certificates have expired",
        || {
            certificates.insert(fs::read(&file).unwrap());
            certificates.len() > 2
        },
    );
    wait_for_progress(&team, 1, 1);
    team.start(1, INIT);
    wait_for_progress(&team, 1, 1);
    assert_eq!(count_events(&team, "worker-started"), 1);

    team.run(1, "convoy cluster revoke-node gpu");
    let (code, log) = team.wait_for_exit(2);
    assert_eq!(code, Some(1));
    assert!(log.contains("node gpu was revoked"), "{log}");
    let nodes = team.run(1, "convoy nodes -o json");
    assert!(nodes.contains(r#""state": "revoked""#), "{nodes}");
    assert!(
        team.try_run(2, &join)
            .unwrap_err()
            .contains("unknown or was revoked")
    );
    let new_join = team.run(1, "convoy cluster token node");
    team.start(2, &new_join);
    wait_for_progress(&team, 1, 1);
    assert!(!team.run(1, "convoy nodes").contains("revoked"));
}

#[test]
#[ignore = "over ten seconds"]
fn long_jobs_of_a_revoked_user_are_listed_and_cancelled_without_starting_the_queued_ones() {
    let Some(mut team) = Team::new(2) else { return };
    team.start(1, INIT);
    let join = format!("{} --name gpu --slots 1", team.wait_for_line(1, ".node."));
    team.wait_for_line(1, "coordinator listens");
    team.start(2, &join);
    await_members(&team, 1, 1, 1);
    team.run(2, &team.run(1, "convoy user add ada"));
    write_job(&team, 2, ENDLESS_EPOCHS);
    for _ in 0..3 {
        team.run(2, "convoy submit tiny.toml --workers 1");
    }
    wait_for_progress(&team, 1, 1);
    team.run(1, "convoy resubmit tiny-1 --as-admin --priority low");
    let count_jobs = |line| team.json(1, line)["jobs"].as_array().unwrap().len();
    assert_eq!(count_jobs("convoy ps --owner ada"), 3);
    let denied = team.try_run(2, "convoy cancel --owner admin").unwrap_err();
    assert!(denied.contains("tiny-4"), "{denied}");
    let usage_error = team
        .try_run(1, "convoy cancel tiny-4 --owner ada")
        .unwrap_err();
    assert!(usage_error.contains("cannot be used with"), "{usage_error}");

    let revoked = team.run(1, "convoy user revoke ada");
    let jobs = "  tiny-1 (training)\n  tiny-2 (waiting)\n  tiny-3 (waiting)\ncancel them with `";
    assert!(revoked.contains(jobs), "{revoked}");
    let command = revoked.split('`').nth(1).unwrap();
    let cancelled = team.run(1, command);
    let order = Vec::from_iter(cancelled.lines().filter_map(|line| line.split(' ').nth(1)));
    assert_eq!(order, ["tiny-3", "tiny-2", "tiny-1"]);
    assert_eq!(count_jobs("convoy ps --owner ada"), 0);
    assert_eq!(count_jobs("convoy ps --owner ada --all"), 3);
    assert_eq!(count_jobs("convoy ps"), 1);
    assert!(team.run(1, command).contains("ada has no active jobs"));
}

#[test]
fn cluster_is_recovered_with_its_authority_and_its_users_from_a_backup() {
    let Some(mut team) = Team::new(1) else { return };
    team.start(1, INIT);
    team.wait_for_line(1, "coordinator listens");
    team.run(1, "convoy cluster backup cluster.backup");
    team.stop(1);
    let file = team.network().host(1).outer_folder().join(COORDINATOR_FILE);
    for lost in ["data", ".credentials"] {
        fs::remove_dir_all(file.with_file_name(lost)).unwrap();
    }
    let output = team.run(
        1,
        &format!("convoy-coordinator --config {COORDINATOR_FILE} --recover-from cluster.backup"),
    );
    edit(&file, |text| {
        text.replace("cluster = \"convoy\"", output.lines().last().unwrap())
    });
    team.start(1, INIT);
    eventually("the old token to work", || {
        count_where(&team.json(1, "convoy user ls")["users"], "name", "admin") == 1
    });
}

/// Starts coordinators on hosts 1 to 3 and agents on 4 and 5 with a shared key. Returns a function
/// that gives each host's command line.
fn start_with_a_key(team: &mut Team) -> impl Fn(u8) -> String + use<> {
    let program = |host| {
        format!(
            "convoy-{} --config own.toml",
            if host <= 3 { "coordinator" } else { "agent" }
        )
    };
    let peers: String = (1..=3)
        .map(|id| format!("[[peers]]\nid = {id}\naddress = \"http://10.0.0.{id}:7700\"\n"))
        .collect();
    for host in 1..=5 {
        let home = team.network().host(host).outer_folder();
        let config = match host {
            1..=3 => format!(
                "id = {host}\nlisten = \"10.0.0.{host}:7700\"\ndata_dir = \"state\"\n{peers}"
            ),
            _ => format!(
                "node_id = \"gpu-{host}\"\ncoordinators = [\"http://10.0.0.1:7700\"]\nslots = 1\ninterface = \"eth0\"\nwork_dir = \"work\"\n"
            ),
        };
        fs::write(
            home.join("own.toml"),
            format!("# Ours.\ncluster_key = \"key\"\n{config}"),
        )
        .unwrap();
        convoy_files::replace_private(&home.join("key"), |file| {
            file.write_all(&Vec::from_iter(0..32))
        })
        .unwrap();
        team.start(
            host,
            &format!(
                "{}{}",
                program(host),
                if host <= 3 { " --create-cluster" } else { "" }
            ),
        );
    }
    program
}

#[test]
#[ignore = "half a minute"]
fn long_cluster_moves_from_a_key_to_certificates_host_by_host_without_losing_a_step() {
    const WITH_KEY: &str = "--coordinator http://10.0.0.1:7700 --cluster-key key";
    let Some(mut team) = Team::new(5) else { return };
    let program = start_with_a_key(&mut team);
    eventually("both nodes", || {
        count_where(
            &team.json(1, &format!("convoy nodes {WITH_KEY}"))["nodes"],
            "state",
            "alive",
        ) == 2
    });
    write_job(&team, 1, ENDLESS_EPOCHS);
    team.run(
        1,
        &format!("convoy submit tiny.toml --workers 2 {WITH_KEY}"),
    );

    let output = team.run(1, "convoy cluster init --config own.toml");
    wait_for_progress(&team, 1, 2);
    for host in 1..=5 {
        if host > 1 {
            let kind = if host <= 3 { ".coordinator." } else { ".node." };
            let line = output.lines().find(|line| line.contains(kind)).unwrap();
            team.run(host, &line.replace("FILE", "own.toml"));
        }
        team.start(host, &program(host));
        wait_for_progress(&team, 1, 2);
    }
    team.run(1, &format!("convoy ps {WITH_KEY}"));
    for host in 1..=5 {
        let file = team.network().host(host).outer_folder().join("own.toml");
        edit(&file, |text| text.replace("cluster_key = \"key\"\n", ""));
        assert!(fs::read_to_string(file).unwrap().starts_with("# Ours."));
        team.start(host, &program(host));
        wait_for_progress(&team, 1, 2);
    }
    assert!(
        team.try_run(1, &format!("convoy ps {WITH_KEY}"))
            .unwrap_err()
            .contains("no longer accepts")
    );
    assert_eq!(count_events(&team, "worker-started"), 6);
    for kind in ["job-restored", "worker-lost", "attempt-failed"] {
        assert_eq!(count_events(&team, kind), 0, "{kind}");
    }
}

#[test]
fn sole_coordinator_changes_address_and_inapplicable_flags_are_rejected() {
    let Some(mut team) = Team::new(2) else { return };
    let init = format!("{INIT} --name lab --admin ann");
    team.start(1, &init);
    let [node, coordinator] =
        [".node.", ".coordinator."].map(|pattern| team.wait_for_line(1, pattern));
    team.wait_for_line(1, "coordinator listens");
    team.start(2, &node);
    await_members(&team, 1, 1, 1);
    for (line, flag) in [
        (INIT, "--name other"),
        (INIT, "--admin bob"),
        (INIT, "--cluster lab"),
        (INIT, "--advertise 0.0.0.0"),
        (&node, "--listen 10.0.0.1:7800"),
        (&coordinator, "--slots 2"),
    ] {
        let error = team.try_run(1, &format!("{line} {flag}")).unwrap_err();
        assert!(error.contains(flag.split(' ').next().unwrap()), "{error}");
    }
    // A node that has a certificate needs no valid token.
    team.run(1, "convoy cluster revoke-tokens");
    team.stop(2);
    team.start(1, &format!("{init} --listen 10.0.0.1:7701"));
    team.start(2, &format!("{} --slots 7", node.replace(":7700", ":7701")));
    eventually("the node to return", || {
        team.json(1, "convoy nodes")["nodes"][0]["slots"] == 7
    });
}

#[test]
fn coordinator_learns_the_new_address_of_another_from_its_join_line() {
    let Some(mut team) = Team::new(2) else { return };
    team.start(1, INIT);
    let join = team.wait_for_line(1, ".coordinator.");
    team.wait_for_line(1, "coordinator listens");
    team.start(2, &join);
    await_members(&team, 1, 2, 0);
    team.start(1, &format!("{INIT} --listen 10.0.0.1:7701"));
    eventually("it to answer there", || {
        !team.json(1, "convoy cluster status").is_null()
    });
    team.start(2, &join.replace(":7700", ":7701"));
    // Committing this command needs both coordinators.
    eventually("a leader", || {
        team.try_run(1, "convoy cluster revoke-tokens").is_ok()
    });
}
