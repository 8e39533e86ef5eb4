//! Tests of nodes that can't install a job's packages, or whose agent dies while it does.

use std::fs::File;
use std::time::Duration;

use harness::{Daemon, eventually, eventually_within, signal};

use super::super::lab::{LOGIN_HOST, Lab, NODE_HOSTS, User};
use super::{start, write_project};

const SHOW: &str = "--packages requirements.txt python show.py";

/// Starts the agent of `host` again, with `uv` as its uv and the label `uv=NAME`.
fn restart_agent(lab: &mut Lab, host: u8, uv: &str, name: &str) -> Daemon {
    lab.team.stop(host);
    let folder = lab.team.network().host(host).outer_folder();
    let config = "state/convoy/node/agent.toml";
    let copy = format!("state/convoy/node/{name}.toml");
    let text = std::fs::read_to_string(folder.join(config)).unwrap();
    let text = format!("{text}\n[labels]\nuv = '{name}'");
    std::fs::write(folder.join(&copy), text).unwrap();
    let mut command = lab
        .team
        .command(host, &format!("convoy-agent --config {copy}"));
    command.env("CONVOY_UV", uv);
    let agent = Daemon::start(command, &folder.join(format!("{name}.log")));
    eventually("the node to return", || {
        let nodes = lab.team.json(LOGIN_HOST, "convoy nodes")["nodes"].take();
        let mut nodes = nodes.as_array().into_iter().flatten();
        nodes.any(|node| node["labels"]["uv"] == name && node["withheld"].is_null())
    });
    agent
}

#[test]
#[ignore = "restarts a node"]
fn long_job_avoids_a_node_without_uv_and_says_when_it_waits_for_one() {
    let Some((mut lab, _index)) = start() else {
        return;
    };
    lab.write("requirements.txt", "scale");
    let _agent = restart_agent(&mut lab, NODE_HOSTS[0], "/missing/uv", "missing");
    let job = lab.run(User::Member, &format!("exec -d {SHOW}"));
    assert_eq!(lab.await_end(&job)["state"], "finished");
    let events = lab.run(User::Member, &format!("events --job {job}"));
    assert!(!events.contains("gpu-2"), "{events}");

    lab.team.stop(NODE_HOSTS[1]);
    let job = lab.run(User::Member, &format!("exec -d {SHOW}"));
    eventually("the wait to be shown", || {
        let reason = lab.describe(&job)["reason"].to_string();
        reason.contains("waiting for a node with uv")
    });
    assert_eq!(lab.run(User::Member, "exec echo ran"), "ran");
}

#[test]
#[ignore = "restarts a node"]
fn long_command_whose_installation_fails_tries_another_node_and_shows_the_output_of_uv() {
    let Some((mut lab, _index)) = start() else {
        return;
    };
    lab.write("requirements.txt", "scale");
    let _agent = restart_agent(&mut lab, NODE_HOSTS[0], "/bin/false", "broken");
    let job = lab.run(User::Member, &format!("exec -d {SHOW}"));
    assert_eq!(lab.await_end(&job)["state"], "finished");
    let events = lab.run(User::Member, &format!("events --job {job}"));
    assert!(events.contains("uv failed"), "{events}");
    assert_eq!(lab.run(User::Member, &format!("logs {job}")), "factor 2");
    let output = lab.run(User::Member, &format!("logs {job} --packages"));
    assert!(output.contains("+ scale==2.0"), "{output}");

    let alone = lab.convoy(User::Member, &format!("exec --require uv=broken {SHOW}"));
    assert_eq!(alone.code, Some(1), "{}", alone.stderr);
}

#[test]
#[ignore = "runs builds that hang"]
fn long_no_process_of_an_admins_build_outlives_its_job_or_a_killed_agent() {
    let Some((mut lab, _index)) = start() else {
        return;
    };
    let uv = std::env::var("CONVOY_UV").unwrap();
    let agent = restart_agent(&mut lab, NODE_HOSTS[0], &uv, "real");
    // The build and a daemon that it starts hold a lock for as long as either lives.
    let lock = tempfile::NamedTempFile::new_in("/var/tmp").unwrap();
    let build = format!(
        "import fcntl, os, time
file = open({:?}, 'w')
fcntl.flock(file, fcntl.LOCK_EX)
if os.fork() == 0:
    os.setsid()
    print('started', file=file, flush=True)
time.sleep(120)",
        lock.path()
    );
    write_project(&lab, &build);
    lab.write("requirements.txt", "-e .");
    let begin_build = || {
        std::fs::write(lock.path(), "").unwrap();
        let job = lab.run(User::Admin, &format!("exec -d --require uv=real {SHOW}"));
        eventually("the build to start its daemon", || {
            lock.path().metadata().unwrap().len() > 0
        });
        job
    };
    let await_end_of_build = || {
        // The deadline is shorter than the life of the build.
        eventually_within(Duration::from_secs(20), "its processes to end", || {
            File::open(lock.path()).unwrap().try_lock().is_ok()
        });
    };
    let job = begin_build();
    lab.run(User::Admin, &format!("cancel {job}"));
    await_end_of_build();

    begin_build();
    signal(agent.pid(), "KILL");
    await_end_of_build();
}
