//! Tests of members' jobs on GPUs, in their sandbox.

use std::collections::BTreeSet;
use std::path::Path;
use std::{env, fs};

use convoy_gpu_stand_in::StandIn;
use harness::python::{SPEC, TINY_SCRIPT};
use harness::{SharedNode, TestFolder, User, eventually, report_skipped, spec};
use serde_json::Value;

use crate::gpus::skip_on_real_gpus;

/// Gives the host a `/dev` with null devices for four GPUs, which the stand-in never opens.
const START: &str = "mkdir -p dev/shm; mount -t tmpfs none dev/shm
    for name in null zero random urandom; do touch dev/$name; mount --bind /dev/$name dev/$name; done
    for name in ctl 0 1 2 3; do touch dev/nvidia$name; mount --bind /dev/null dev/nvidia$name; done
    mount --rbind dev /dev; exec \"$@\"";

/// In a sandbox, the ranks of the stand-in's NCCL meet in their job's temporary folder.
fn start_node(
    devices: u32,
    settings: &str,
    variables: impl Fn(&StandIn) -> Vec<(String, std::ffi::OsString)>,
) -> Option<(SharedNode, StandIn)> {
    if skip_on_real_gpus() {
        return None;
    }
    let stand_in = StandIn::new().devices(devices);
    // The stand-in's libtorch consists of links into the real one.
    let linked = Path::new(&stand_in.environment()["CONVOY_LIBTORCH"]).to_owned();
    let real = linked.join("version.py").canonicalize().unwrap();
    let folders = [linked.parent().unwrap(), real.ancestors().nth(2).unwrap()];
    let mut node = SharedNode::join(&format!(
        "gpus = true\nmember_folders = {folders:?}\n\
         member_variables = ['GPU_STAND_IN_DEVICES', 'GPU_STAND_IN_LIBRARY']\n{settings}"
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

fn node_with_variables(settings: &str, more: &[(&str, &Path)]) -> Option<(SharedNode, StandIn)> {
    start_node(3, settings, |stand_in| {
        let more = more
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.into()));
        Vec::from_iter(stand_in.environment().into_iter().chain(more))
    })
}

/// A worker's process, as its sandbox sees the host.
struct Sandboxed(u64);

impl Sandboxed {
    fn has_file(&self, path: &str) -> bool {
        Path::new(&format!("/proc/{}/root{path}", self.0)).exists()
    }

    fn has_variable(&self, text: &str) -> bool {
        let environment = fs::read_to_string(format!("/proc/{}/environ", self.0)).unwrap();
        environment.contains(&format!("{text}\0"))
    }

    /// The stand-in numbers device files in reverse.
    fn gpus(&self) -> Vec<u32> {
        Vec::from_iter((0..3).filter(|index| self.has_file(&format!("/dev/nvidia{}", 2 - index))))
    }

    fn has_only_own_gpu(&self) -> bool {
        let is_own = |index| self.has_variable(&format!("-00000000000{index}"));
        matches!(self.gpus()[..], [index] if is_own(index))
    }
}

/// Waits until the job trains with `count` workers, and its GPUs have been reported.
fn wait_for_workers(node: &SharedNode, job: &str, count: u64) -> (Vec<Sandboxed>, Value) {
    let mut description = Value::Null;
    eventually("the workers to train", || {
        description = node.json(&format!("convoy describe {job}"));
        description["state"] == "training"
            && description["workers_training"] == count
            && description["gpus"]["utilization"].is_number()
    });
    let workers = description["workers"].as_array().unwrap().iter();
    let training = workers.filter(|worker| worker["state"] == "training");
    let pids = training.map(|worker| Sandboxed(worker["pid"].as_u64().unwrap()));
    (pids.collect(), description)
}

#[test]
#[ignore = "over ten seconds"]
fn long_sandboxed_workers_have_only_their_own_gpu_and_compute_the_same_bits() {
    let folder = TestFolder::new_in("/var/tmp".as_ref());
    let [config, topology] = ["nccl.conf", "topology.xml"].map(|name| folder.path().join(name));
    fs::write(&config, format!("NCCL_TOPO_FILE={}\n", topology.display())).unwrap();
    fs::write(&topology, "").unwrap();
    let Some((node, _stand_in)) = node_with_variables("", &[("NCCL_CONF_FILE", &config)]) else {
        return;
    };
    node.write("tiny.toml", &spec(1));
    assert_same_weights_for_both_users(&node, "tiny.toml");

    node.write("tiny.toml", &spec(100_000));
    let job = node.run(User::Member, "convoy submit tiny.toml --workers 2");
    let (workers, _) = wait_for_workers(&node, &job, 2);
    fs::write(format!("/proc/{}/root/dev/shm/buffer", workers[0].0), "").unwrap();
    for worker in workers {
        assert!(worker.has_only_own_gpu());
        for path in [
            "/dev/nvidiactl",
            "/dev/shm/buffer",
            topology.to_str().unwrap(),
        ] {
            assert!(worker.has_file(path), "{path}");
        }
        for variable in ["P2P_DISABLE=1", "NVLS_ENABLE=0", "CUMEM_HOST_ENABLE=0"] {
            assert!(worker.has_variable(variable), "{variable}");
        }
    }
    eventually("the job to say that it lacks NVLink", || {
        node.json(&format!("convoy describe {job}"))["gpus"]["no_nvlink"].is_string()
    });
}

#[test]
#[ignore = "starts workers three times"]
fn long_job_with_the_whole_node_has_all_gpus_until_another_job_starts_and_loses_no_step() {
    let Some((node, _stand_in)) = node_with_variables("", &[]) else {
        return;
    };
    let three_shards = spec(100_000).replace("data_shards = 2", "data_shards = 3");
    node.write(
        "tiny.toml",
        &three_shards.replace("max_workers = 2", "max_workers = 3"),
    );
    let job = node.run(User::Member, "convoy submit tiny.toml --workers 1:3");
    let (first_workers, description) = wait_for_workers(&node, &job, 3);
    assert!(description["gpus"]["no_nvlink"].is_null(), "{description}");
    for worker in &first_workers {
        assert!(worker.gpus() == [0, 1, 2] && !worker.has_variable("P2P_DISABLE=1"));
    }

    let other = node.run(
        User::Admin,
        "convoy submit tiny.toml --workers 1 --priority high",
    );
    wait_for_workers(&node, &other, 1);
    assert!(first_workers.iter().all(|worker| worker.gpus().is_empty()));
    let (workers, description) = wait_for_workers(&node, &job, 2);
    assert!(workers.iter().all(Sandboxed::has_only_own_gpu));
    assert_eq!(
        description["goodput"]["rework_seconds"], 0.0,
        "{description}"
    );
}

#[test]
#[ignore = "unit tests cover most of it"]
fn long_admin_can_let_members_open_all_gpus() {
    let Some((node, _stand_in)) = node_with_variables("member_nvlink = true", &[]) else {
        return;
    };
    node.write("tiny.toml", &spec(100_000));
    let job = node.run(User::Member, "convoy submit tiny.toml --workers 2");
    for worker in wait_for_workers(&node, &job, 2).0 {
        assert!(worker.gpus() == [0, 1, 2] && !worker.has_variable("P2P_DISABLE=1"));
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
    let Some((node, _stand_in)) = start_node(3, "", variables) else {
        return;
    };
    let on_gpu = "def after_step(model, progress):\n    assert model.rare.is_cuda";
    node.write("code/train.py", &format!("{TINY_SCRIPT}\n{on_gpu}"));
    node.write("code/train.toml", SPEC);
    assert_same_weights_for_both_users(&node, "code/train.toml");
}

#[test]
#[ignore = "GPU utilization is recorded once a minute"]
fn long_command_gets_only_its_gpus_and_their_utilization_is_accounted() {
    let Some((node, _stand_in)) = node_with_variables("", &[]) else {
        return;
    };
    node.write(
        "project/job.toml",
        "name = 'idle'\n[command]\narguments = ['sleep', '1000']\nslots = 2",
    );
    let job = node.run(User::Member, "convoy submit project/job.toml --workers 1");
    harness::eventually_within(
        std::time::Duration::from_secs(300),
        "the stand-in's utilization",
        || node.json("convoy usage")["users"][0]["gpu_utilization"] == 0.75,
    );
    let pid = node.json(&format!("convoy describe {job}"))["workers"][0]["pid"].as_u64();
    assert_eq!(Sandboxed(pid.unwrap()).gpus().len(), 2);
}

/// The variables of a command with two workers of two GPUs, as one line for each worker.
fn variables_of_gpu_groups(settings: &str) -> Option<Vec<String>> {
    let (node, _stand_in) = start_node(4, settings, |stand_in| {
        Vec::from_iter(stand_in.environment())
    })?;
    node.write(
        "project/show.sh",
        "echo found $CUDA_VISIBLE_DEVICES $CUDA_DEVICE_ORDER p2p=$NCCL_P2P_DISABLE host=$NCCL_HOSTID",
    );
    node.write(
        "project/job.toml",
        "name = 'show'\n[command]\narguments = ['sh', 'show.sh']\nslots = 2",
    );
    let job = node.run(User::Member, "convoy submit project/job.toml --workers 2");
    assert_eq!(node.wait_for_end(&job)["state"], "finished");
    let logs = node.run(User::Member, &format!("convoy logs {job}"));
    let lines = logs.lines().filter_map(|line| line.split_once("found "));
    let mut found = Vec::from_iter(lines.map(|(_, variables)| variables.to_owned()));
    found.sort();
    Some(found)
}

#[test]
fn groups_of_a_command_count_their_own_gpus_and_are_separate_hosts_to_nccl() {
    let Some(found) = variables_of_gpu_groups("") else {
        return;
    };
    assert_eq!(found.len(), 2, "{found:?}");
    let hosts = Vec::from_iter(found.iter().map(|line| {
        let (gpus, rest) = line.split_once(' ').unwrap();
        assert!(["0,1", "1,0"].contains(&gpus), "{found:?}");
        rest.strip_prefix("PCI_BUS_ID p2p= host=").unwrap()
    }));
    assert!(hosts[0] != hosts[1] && !hosts.contains(&""), "{found:?}");
}

#[test]
#[ignore = "differs from the previous test only in a setting"]
fn long_groups_that_can_open_all_gpus_count_all_and_share_a_host() {
    let Some(found) = variables_of_gpu_groups("member_nvlink = true") else {
        return;
    };
    let gpus = found.iter().flat_map(|line| {
        let gpus = line.strip_suffix(" PCI_BUS_ID p2p= host=").unwrap();
        gpus.split(',')
    });
    assert_eq!(BTreeSet::from_iter(gpus), ["0", "1", "2", "3"].into());
}
