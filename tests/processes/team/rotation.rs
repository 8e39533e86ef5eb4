//! Tests of `convoy cluster rotate-authority`. Hosts 1 to 3 are coordinators, 4 and 5 nodes.

use std::fs;
use std::path::PathBuf;

use harness::capture::Capture;
use harness::{IMAGES, Team, eventually, signal, spec, write_dataset};
use serde_json::Value;

use super::{ENDLESS_EPOCHS, INIT, await_members, count_events, wait_for_progress};

const ROTATE: &str = "convoy cluster rotate-authority";
const COORDINATOR_CREDENTIALS: &str = "state/convoy/coordinator/.credentials";
const STEPS_PER_EPOCH: u64 = 10;

/// Starts all hosts, and returns the line that starts each one, by its number.
fn start(team: &mut Team) -> impl Fn(u8) -> String + use<> {
    team.start(1, INIT);
    let [coordinator, node] = [".coordinator.", ".node."].map(|kind| team.wait_for_line(1, kind));
    team.wait_for_line(1, "coordinator listens");
    let line = move |host| match host {
        1 => INIT.to_owned(),
        2 | 3 => coordinator.clone(),
        _ => format!("{node} --name gpu-{host} --slots 1"),
    };
    for host in 2..=5 {
        team.start(host, &line(host));
    }
    await_members(team, 1, 3, 2);
    line
}

fn path(team: &Team, host: u8, name: &str) -> PathBuf {
    team.network().host(host).outer_folder().join(name)
}

fn read(team: &Team, host: u8, name: &str) -> String {
    fs::read_to_string(path(team, host, name)).unwrap()
}

/// With a constant learning rate, the weights after an epoch don't depend on how many follow.
fn write_spec(team: &Team, epochs: u32) {
    let text = format!("{}[schedule]\nname = \"constant\"\n", spec(epochs));
    fs::write(path(team, 1, "tiny.toml"), text).unwrap();
}

fn submit(team: &Team) {
    write_dataset(&path(team, 1, "data"), IMAGES);
    write_spec(team, ENDLESS_EPOCHS);
    team.run(1, "convoy submit tiny.toml --workers 2");
    wait_for_progress(team, 1, 2);
}

/// The host of the leader. Ids are handed out in the order in which hosts happen to join.
fn leader(team: &Team) -> u8 {
    let status = team.json(1, "convoy cluster status");
    let is_leader = |host: &u8| {
        status["coordinators"]
            .as_array()
            .unwrap()
            .iter()
            .any(|member| {
                member["id"] == status["leader"]
                    && member["address"] == format!("http://10.0.0.{host}:7700")
            })
    };
    (1..=3).find(is_leader).unwrap()
}

/// Waits for a checkpoint that is newer than the job's progress, and compares it with the result of
/// an undisturbed run.
fn check_weights(team: &Team) {
    let describe = || team.json(1, "convoy describe tiny-1");
    let progress = describe()["progress"]["step"].as_u64().unwrap();
    let mut newest = Value::Null;
    eventually("a new checkpoint", || {
        let job = describe();
        let checkpoints = job["checkpoints"].as_array();
        newest = checkpoints
            .and_then(|list| list.last().cloned())
            .unwrap_or_default();
        newest["step"].as_u64() > Some(progress)
    });
    team.run(1, "convoy cancel tiny-1");
    write_spec(
        team,
        (newest["step"].as_u64().unwrap() / STEPS_PER_EPOCH) as u32,
    );
    team.run(
        1,
        "convoy run tiny.toml --workers 1 --plain --summary run.json",
    );
    let summary: Value = serde_json::from_str(&read(team, 1, "run.json")).unwrap();
    assert!(summary["weights_sha256"].is_string());
    assert_eq!(newest["weights_sha256"], summary["weights_sha256"]);
}

#[test]
#[ignore = "over ten seconds"]
fn long_job_trains_through_a_rotation_and_later_losses_and_the_old_key_is_refused() {
    const LOGIN: &str = "config/convoy/convoy.token";
    let Some(mut team) = Team::new(5) else { return };
    let line = start(&mut team);
    team.run(4, &team.run(1, "convoy user add ada"));
    let (old_login, signed_token) = (read(&team, 4, LOGIN), team.run(4, "convoy token"));
    let key_file = format!("{COORDINATOR_CREDENTIALS}/authority.key");
    let old_key = read(&team, 1, &key_file);
    fs::create_dir(path(&team, 1, "old")).unwrap();
    fs::write(path(&team, 1, "old/authority.key"), &old_key).unwrap();
    let with_old_key = "convoy user ls --credentials old --coordinator http://10.0.0.2:7700";
    team.run(1, with_old_key);
    submit(&team);

    assert!(team.try_run(4, ROTATE).unwrap_err().contains("role admin"));
    team.run(1, ROTATE);
    assert_eq!(count_events(&team, "worker-started"), 2);
    assert_eq!(count_events(&team, "generation-started"), 1);

    // The workers must find the next leader, and build a ring with a key from the new authority.
    let host = leader(&team);
    team.start(host, &line(host));
    await_members(&team, 1, 3, 2);
    let job = team.json(1, "convoy describe tiny-1");
    signal(job["workers"][0]["pid"].as_u64().unwrap() as u32, "KILL");
    eventually("a replacement", || {
        count_events(&team, "worker-started") == 3
    });
    wait_for_progress(&team, 1, 2);
    assert_eq!(count_events(&team, "job-restored"), 0);
    check_weights(&team);

    let new_key = read(&team, 1, &key_file);
    assert!(!new_key.contains(old_key.lines().nth(2).unwrap()));
    assert_eq!(
        [read(&team, 2, &key_file), read(&team, 3, &key_file)],
        [new_key.as_str(); 2]
    );
    let refused = team.try_run(1, with_old_key).unwrap_err();
    assert!(refused.contains("not signed by this cluster"), "{refused}");
    let mut script = team.command(4, "convoy ps");
    let refused = script.env("CONVOY_TOKEN", signed_token).output().unwrap();
    let refused = String::from_utf8_lossy(&refused.stderr);
    assert!(
        refused.contains("`convoy token` prints a new one"),
        "{refused}"
    );
    // The first command moves the login to the new authority, and the second one uses that.
    for _ in 0..2 {
        team.run(4, "convoy ps");
        assert_ne!(read(&team, 4, LOGIN), old_login);
    }
}

#[test]
#[ignore = "restarts every host, and waits for nodes to be lost"]
fn long_rotation_waits_for_absent_hosts_survives_restarts_and_sends_no_key_in_plaintext() {
    let Some(mut team) = Team::new(5) else { return };
    let line = start(&mut team);
    let capture = Capture::start(team.network());
    team.stop(3);
    team.stop(5);
    let error = team
        .try_run(1, &format!("{ROTATE} --timeout 2"))
        .unwrap_err();
    assert!(error.contains("convoy cluster remove"), "{error}");
    assert!(error.contains("node gpu-5 is not connected"), "{error}");

    // The rotation continues after all have restarted, under whichever leader is elected.
    for host in 1..=4 {
        team.start(host, &line(host));
    }
    await_members(&team, 1, 3, 1);
    team.run(1, "convoy cluster transfer-leader");
    let output = team
        .command(1, &format!("{ROTATE} --skip-absent-nodes"))
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && log.contains("skipping gpu-5"),
        "{log}"
    );

    let refused = team.try_run(5, &line(5)).unwrap_err();
    assert!(
        refused.contains("authority has since been rotated"),
        "{refused}"
    );
    let join = format!("{} --name gpu-5", team.run(1, "convoy cluster token node"));
    let refused = team.try_run(5, &join).unwrap_err();
    let (_, to_remove) = refused.split_once("remove just ").expect(&refused);
    let to_remove = to_remove.lines().next().unwrap_or_default();
    assert!(to_remove.ends_with(".credentials"), "{refused}");
    fs::remove_dir_all(path(&team, 5, "state/convoy/node/.credentials")).unwrap();
    team.start(5, &join);
    await_members(&team, 1, 3, 2);

    // A second rotation, with a coordinator's own credentials. The first join lines still work.
    let credentials =
        format!("--credentials {COORDINATOR_CREDENTIALS} --coordinator http://10.0.0.2:7700");
    team.run(2, &format!("{ROTATE} {credentials}"));
    for host in 1..=4 {
        team.stop(host);
    }
    for host in 1..=4 {
        team.start(host, &line(host));
    }
    await_members(&team, 1, 3, 2);
    submit(&team);
    let events = team.run(1, "convoy events --since-event 0");
    assert_eq!(
        events
            .matches("the certificate authority was rotated")
            .count(),
        2,
        "{events}"
    );
    assert!(capture.contains(b"coordinator.convoy.invalid") && !capture.contains(b"PRIVATE KEY"));
}
