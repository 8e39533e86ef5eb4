//! Tests of the commands that verify an installation: `convoy doctor`, `--check` and `--version`.

use std::fs;
use std::process::Command;

use harness::{TestFolder, binary, convoy, signal};

use crate::cluster::Cluster;
use crate::job_fixture::assert_clean_exit;
use crate::leaders::start_node;

fn code_and_output(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().unwrap();
    (
        output.status.code(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

#[test]
fn doctor_measures_every_link_and_gives_hints_for_a_lost_node_and_wrong_libtorch() {
    let (cluster, folder) = (Cluster::start(), TestFolder::new());
    let agents = ["n1", "n2"].map(|name| {
        fs::create_dir(folder.path().join(name)).unwrap();
        start_node(name, &cluster, &folder.path().join(name), 1)
    });
    let mut doctor = convoy();
    doctor
        .args([
            "doctor",
            "--config-dir",
            ".",
            "--coordinator",
            &cluster.coordinators.endpoints(),
        ])
        .current_dir(folder.path());
    let text = cluster.eventually("two nodes without a problem", || {
        let (code, text) = code_and_output(&mut doctor);
        (code == Some(0) && text.contains("2 nodes")).then_some(text)
    });
    for phrase in [
        "libtorch  2.11.0",
        "fsync takes",
        "n1 to n2: ",
        "n2 to n1: ",
    ] {
        assert!(text.contains(phrase), "{text}");
    }
    for agent in agents {
        signal(agent.pid(), "TERM");
        assert_clean_exit(agent);
    }
    doctor.env("CONVOY_LIBTORCH", folder.path());
    let (code, text) = cluster.eventually("the loss", || {
        Some(code_and_output(&mut doctor)).filter(|(_, text)| text.contains("`convoy forget n2`"))
    });
    assert!(
        code == Some(1) && text.contains("CONVOY_LIBTORCH: no libtorch at"),
        "{text}"
    );
}

#[test]
fn configuration_is_checked_without_starting_anything() {
    let folder = TestFolder::new();
    let files = [
        (
            "convoy-coordinator",
            "id = 1\nlisten = '127.0.0.1:1'\ndata_dir = 'data'\n",
        ),
        (
            "convoy-agent",
            "node_id = 'n'\ncoordinators = ['http://127.0.0.1:1']\nslots = 1\nwork_dir = 'work'\n",
        ),
    ];
    for (program, text) in files {
        let check = |extra_config: &str| {
            fs::write(
                folder.path().join("config.toml"),
                format!("{text}{extra_config}"),
            )
            .unwrap();
            code_and_output(
                Command::new(binary(program))
                    .args(["--config", "config.toml", "--check"])
                    .current_dir(folder.path()),
            )
        };
        assert_eq!(
            check(""),
            (Some(0), "the configuration is valid\n".to_owned())
        );
        let (code, text) = check("cluster_key = 'absent.key'");
        assert!(code != Some(0) && text.contains("absent.key"), "{text}");
    }
    assert!(!folder.path().join("data").exists());
}

#[test]
fn version_flag_also_prints_commit_protocol_and_formats() {
    let (short, long) = (
        code_and_output(convoy().arg("-V")).1,
        code_and_output(convoy().arg("--version")).1,
    );
    assert!(long.starts_with(&format!("{short}commit ")), "{long}");
    assert!(
        long.contains("protocol 3") && long.contains("journal 1, snapshot 1, checkpoint 1"),
        "{long}"
    );
}
