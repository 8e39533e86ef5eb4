//! Tests of members' jobs on GPUs, in their sandbox.

use std::path::Path;
use std::{env, fs};

use convoy_gpu_stand_in::StandIn;
use harness::python::{SPEC, TINY_SCRIPT};
use harness::{SharedNode, User, eventually, report_skipped, spec};

use crate::gpus::skip_on_real_gpus;

/// Gives the host a `/dev` with empty files for two GPUs, which the stand-in never opens.
const START: &str = "mkdir -p dev/shm; mount -t tmpfs none dev/shm
    for name in null zero random urandom; do touch dev/$name; mount --bind /dev/$name dev/$name; done
    touch dev/nvidiactl dev/nvidia0 dev/nvidia1; mount --rbind dev /dev; exec \"$@\"";

/// In a sandbox, the ranks of the stand-in's NCCL meet in their job's temporary folder.
fn start_node(
    variables: impl Fn(&StandIn) -> Vec<(String, std::ffi::OsString)>,
) -> Option<(SharedNode, StandIn)> {
    if skip_on_real_gpus() {
        return None;
    }
    let stand_in = StandIn::new().devices(2);
    // The stand-in's libtorch consists of links into the real one.
    let linked = Path::new(&stand_in.environment()["CONVOY_LIBTORCH"]).to_owned();
    let real = linked.join("version.py").canonicalize().unwrap();
    let folders = [linked.parent().unwrap(), real.ancestors().nth(2).unwrap()];
    let mut node = SharedNode::join(&format!(
        "gpus = true\nmember_folders = {folders:?}\n\
         member_variables = ['GPU_STAND_IN_DEVICES', 'GPU_STAND_IN_LIBRARY']"
    ))?;
    node.start(START, |agent| {
        agent.envs(variables(&stand_in));
    });
    node.has_sandbox().then_some((node, stand_in))
}

fn assert_same_weights_for_both_users(node: &SharedNode, spec_file: &str) {
    let submit = format!("convoy submit {spec_file} --workers 2");
    let jobs = [User::Admin, User::Member].map(|user| node.run(user, &submit));
    assert_eq!(node.weights(&jobs[0]), node.weights(&jobs[1]));
}

#[test]
fn sandboxed_workers_have_only_their_own_gpu_and_compute_the_same_bits() {
    let Some((node, _stand_in)) = start_node(|stand_in| Vec::from_iter(stand_in.environment()))
    else {
        return;
    };
    node.write("tiny.toml", &spec(1));
    assert_same_weights_for_both_users(&node, "tiny.toml");

    node.write("tiny.toml", &spec(100_000));
    let job = node.run(User::Member, "convoy submit tiny.toml --workers 2");
    let mut pids = Vec::new();
    eventually("both workers to run", || {
        let description = node.json(&format!("convoy describe {job}"));
        let workers = description["workers"].as_array().into_iter().flatten();
        pids = workers
            .filter_map(|worker| worker["pid"].as_u64())
            .collect();
        pids.len() == 2
    });
    fs::write(format!("/proc/{}/root/dev/shm/buffer", pids[0]), "").unwrap();
    for pid in pids {
        let has = |name: &str| Path::new(&format!("/proc/{pid}/root/dev/{name}")).exists();
        let environment = fs::read_to_string(format!("/proc/{pid}/environ")).unwrap();
        // The stand-in numbers device files in reverse.
        let has_first_gpu = environment.contains("-000000000000\0");
        assert_eq!(
            [has("nvidia1"), has("nvidia0")],
            [has_first_gpu, !has_first_gpu]
        );
        assert!(has("nvidiactl") && has("shm/buffer"));
    }
}

#[test]
#[ignore = "starts PyTorch six times"]
fn long_sandboxed_script_computes_the_same_bits_on_gpus() {
    if env::var_os("CONVOY_PYTHON").is_none() {
        return report_skipped("set CONVOY_PYTHON=python3 where that has torch");
    }
    let site = tempfile::tempdir().unwrap();
    let customize = "import gpu_stand_in\ngpu_stand_in.replace_runtime()\n";
    fs::write(site.path().join("sitecustomize.py"), customize).unwrap();
    let variables = |stand_in: &StandIn| {
        let mut variables = stand_in.python_environment();
        let path = variables.get_mut("PYTHONPATH").unwrap();
        path.extend([":".as_ref(), site.path().as_os_str()]);
        Vec::from_iter(stand_in.environment().into_iter().chain(variables))
    };
    let Some((node, _stand_in)) = start_node(variables) else {
        return;
    };
    let on_gpu = "def after_step(model, progress):\n    assert model.rare.is_cuda";
    node.write("code/train.py", &format!("{TINY_SCRIPT}\n{on_gpu}"));
    node.write("code/train.toml", SPEC);
    assert_same_weights_for_both_users(&node, "code/train.toml");
}
