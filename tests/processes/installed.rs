//! What an installation is checked with: `convoy doctor`, `--check` and `--version`.

use std::fs;
use std::process::Command;

use harness::{binary, convoy, signal};

use crate::cluster::Cluster;
use crate::disturbed_job::is_gone;
use crate::leaders::start_node;

fn said(command: &mut Command) -> (Option<i32>, String) {
    let ran = command.output().unwrap();
    (
        ran.status.code(),
        String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned(),
    )
}

#[test]
fn doctor_measures_every_link_and_names_the_cure_for_a_lost_node_and_a_wrong_libtorch() {
    let (cluster, folder) = (Cluster::start(), tempfile::tempdir().unwrap());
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
        let (code, text) = said(&mut doctor);
        (code == Some(0) && text.contains("2 nodes")).then_some(text)
    });
    for words in [
        "libtorch  2.11.0",
        "fsync takes",
        "n1 to n2: ",
        "n2 to n1: ",
    ] {
        assert!(text.contains(words), "{text}");
    }
    for agent in agents {
        signal(agent.pid(), "TERM");
        is_gone(agent);
    }
    doctor.env("CONVOY_LIBTORCH", folder.path());
    let (code, text) = cluster.eventually("the loss", || {
        Some(said(&mut doctor)).filter(|(_, text)| text.contains("`convoy forget n2`"))
    });
    assert!(
        code == Some(1) && text.contains("CONVOY_LIBTORCH: no libtorch at"),
        "{text}"
    );
}

#[test]
fn configuration_is_checked_without_starting_anything() {
    let folder = tempfile::tempdir().unwrap();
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
        let check = |more: &str| {
            fs::write(folder.path().join("config.toml"), format!("{text}{more}")).unwrap();
            said(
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
fn version_names_commit_protocol_and_formats_after_its_usual_line() {
    let (short, long) = (
        said(convoy().arg("-V")).1,
        said(convoy().arg("--version")).1,
    );
    assert!(long.starts_with(&format!("{short}commit ")), "{long}");
    assert!(
        long.contains("protocol 2") && long.contains("journal 1, snapshot 1, checkpoint 1"),
        "{long}"
    );
}
