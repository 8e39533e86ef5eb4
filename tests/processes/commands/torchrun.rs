//! Compares `convoy torchrun` with the real torchrun.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::process::Command;

use super::lab::{Lab, User};
use crate::sandbox::has_pytorch;

const FLAGS: &str = "--nnodes=2 --nproc_per_node 2 --max-restarts 3 --role trainer";
const SCRIPT: &str = "environment.py --nnodes 7 -d ${local_rank}";

/// Addresses, ids, the error file and the agent's store.
const OWN_VALUES: [&str; 5] = [
    "MASTER_ADDR",
    "MASTER_PORT",
    "TORCHELASTIC_RUN_ID",
    "TORCHELASTIC_ERROR_FILE",
    "TORCHELASTIC_USE_AGENT_STORE",
];

type Variables = BTreeMap<String, String>;

fn run_real_torchrun(lab: &Lab) {
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let launchers = [0, 1].map(|node| {
        let line = format!(
            "-m torch.distributed.run {FLAGS} --node-rank {node} --master-port {port} {SCRIPT}"
        );
        let mut python = Command::new(std::env::var_os("CONVOY_PYTHON").unwrap());
        python
            .args(line.split(' '))
            .current_dir(lab.path(""))
            .env_remove("OMP_NUM_THREADS")
            .spawn()
            .unwrap()
    });
    for mut launcher in launchers {
        assert!(launcher.wait().unwrap().success());
    }
}

#[test]
#[ignore = "starts the real torchrun twice"]
fn long_ranks_get_the_arguments_and_variables_of_the_real_torchrun() {
    let Some(lab) = has_pytorch().then(Lab::start).flatten() else {
        return;
    };
    lab.write("environment.py", include_str!("environment.py"));
    lab.run(
        User::Admin,
        &format!("torchrun {FLAGS} --rdzv_backend c10d {SCRIPT}"),
    );
    lab.run(User::Admin, "fetch environment-1 --out ours");
    run_real_torchrun(&lab);
    for rank in 0..4 {
        let read = |folder| -> Variables {
            serde_json::from_str(&lab.read(&format!("{folder}/rank-{rank}.json"))).unwrap()
        };
        let ours = read("ours");
        let mut real = read(".");
        // The others come from this test, or from a wrapper that starts Python.
        let inherited = real.remove("inherited").unwrap();
        real.retain(|name, _| !inherited.split(' ').any(|other| other == name));
        assert!(real.len() >= 20, "{real:?}");
        for (name, value) in real {
            let is_equal = ours
                .get(&name)
                .is_some_and(|own| *own == value || OWN_VALUES.contains(&name.as_str()));
            assert!(
                is_equal,
                "{name} is {:?} instead of {value:?}",
                ours.get(&name)
            );
        }
    }
}

#[test]
#[ignore = "starts PyTorch eight times"]
fn long_ddp_script_resumes_after_a_kill_and_its_first_exception_is_the_cause() {
    let Some(lab) = has_pytorch().then(Lab::start).flatten() else {
        return;
    };
    lab.write("train.py", include_str!("train.py"));
    let ended = lab.convoy(
        User::Member,
        "torchrun --nnodes 2 --nproc-per-node 2 --max-restarts 1 train.py",
    );
    assert_eq!(ended.code, Some(1));
    assert!(
        ended.stdout.contains("resumed after step 5"),
        "{}\n{}",
        ended.stdout,
        ended.stderr
    );
    let job = lab.describe("train-1");
    let restart = job["warnings"][0].as_str().unwrap();
    assert!(
        restart.contains("rank 2 failed (killed by signal 9"),
        "{restart}"
    );
    let reason = job["reason"].as_str().unwrap();
    for phrase in ["rank 3 failed", "ValueError: bad label", "Traceback"] {
        assert!(reason.contains(phrase), "{reason}");
    }
}
