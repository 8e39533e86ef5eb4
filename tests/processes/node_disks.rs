//! Disks of nodes that are lost, unmounted, damaged or full: what survives, and what commands say.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use harness::{Run, Site, binary, eventually};
use serde_json::Value;

use crate::ENDLESS;
use crate::disks::ON_DISK;
use crate::inputs::{assert_says, site};
use crate::machine::mount_namespace;

const JOB: &str = "photos-1";
const SUBMIT: &str = "submit photos.toml --workers 1";

fn newest(job: &Value) -> &Value {
    job["checkpoints"]
        .as_array()
        .and_then(|all| all.last())
        .unwrap_or(&Value::Null)
}

fn damage_newest(site: &Site, node: &str, job: &Value) {
    let step = newest(job)["step"].as_u64().unwrap();
    let folder = site
        .node(node)
        .join(format!("checkpoints/{JOB}/step-{step:08}"));
    let mut files = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let slice = files.find(|file| !file.ends_with("manifest.json")).unwrap();
    let mut bytes = fs::read(&slice).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(slice, bytes).unwrap();
}

/// On node `a`, with a checkpoint.
fn paused_job() -> (Site, Value) {
    let site = site(&["a"], ENDLESS);
    site.convoy(SUBMIT).unwrap();
    site.until(JOB, "a checkpoint", |job| !newest(job).is_null());
    site.convoy("pause photos-1").unwrap();
    let job = site.until(JOB, "the pause", |job| job["state"] == "paused");
    (site, job)
}

fn trains_on_without_going_back(site: &Site, paused: &Value) {
    site.until(JOB, "a later checkpoint", |job| {
        newest(job)["step"].as_u64() > newest(paused)["step"].as_u64()
    });
    assert_eq!(site.json("audit photos-1")["restores"], 0);
}

#[test]
fn last_copy_of_a_final_model_is_named_before_and_after_it_goes() {
    let mut site = site(&["a"], 2);
    site.convoy(SUBMIT).unwrap();
    let job = site.until(JOB, "the end", |job| job["state"] == "finished");
    let single = "the final model has only one copy, on node a: no other node is available";
    assert_eq!(job["warnings"][0], single);
    assert_eq!(site.json("ps --all")["jobs"][0]["warnings"][0], single);
    let model = "the final model of job photos-1";
    assert_says(
        &site.convoy("drain a --wait").unwrap_err(),
        &[model, "would be lost"],
    );

    site.add_nodes(&["b"], &[]);
    assert_says(
        &site.convoy("drain a --wait").unwrap(),
        &["only one other node has", model],
    );
    damage_newest(&site, "b", &job);
    site.convoy("drain a --undo").unwrap();
    site.convoy("drain a --wait").unwrap();
    site.kill("a");
    eventually("the node is lost", || site.node_state("a") == "lost");
    site.convoy("forget a").unwrap();
    site.convoy("fetch photos-1").unwrap();

    site.kill("b");
    eventually("the node is lost", || site.node_state("b") == "lost");
    assert_says(&site.convoy("forget b").unwrap_err(), &[model, "--force"]);
    assert_says(&site.convoy("forget b --force").unwrap(), &[model]);
    assert_says(
        &site.convoy("fetch photos-1").unwrap_err(),
        &["final model of step 4 was lost", "with node b"],
    );
    let doctor = site.command("doctor").output().unwrap().stdout;
    assert_says(
        &String::from_utf8_lossy(&doctor),
        &["photos-1: the final model of step 4 was lost"],
    );
}

#[test]
fn job_whose_disk_is_unmounted_waits_and_continues_when_it_is_back() {
    let (mut site, paused) = paused_job();
    let (mounted, unmounted) = (site.node("a").join("checkpoints"), site.node("unmounted"));
    fs::rename(&mounted, &unmounted).unwrap();
    site.convoy("resume photos-1").unwrap();
    let job = site.until(JOB, "the loss", |job| {
        job["reason"].to_string().contains("--from-start")
    });
    assert_says(&job["warnings"].to_string(), &["was lost with node a"]);
    eventually("its slot is free", || {
        site.json("nodes")["nodes"][0]["used"][0].is_null()
    });
    site.until(JOB, "the wait", |job| job["state"] == "waiting");

    site.kill("a");
    let _ = fs::remove_dir_all(&mounted);
    fs::rename(&unmounted, &mounted).unwrap();
    site.add_nodes(&["a"], &[]);
    trains_on_without_going_back(&site, &paused);
}

#[test]
fn damaged_copy_is_replaced_by_the_other_one_before_the_job_would_go_back() {
    let (mut site, paused) = paused_job();
    site.add_nodes(&["b"], &[]);
    site.until(JOB, "two copies", |job| job["warnings"][0].is_null());
    damage_newest(&site, "a", &paused);
    site.convoy("resume photos-1").unwrap();
    trains_on_without_going_back(&site, &paused);
}

#[test]
fn node_with_a_full_disk_fails_no_job_and_is_unusable_until_it_has_room() {
    const DISK_BYTES: usize = 8 << 20;
    let Some(namespace) = mount_namespace() else {
        return;
    };
    let site = site(&["b"], 1);
    let mut agent = Command::new("unshare");
    agent
        .args([namespace, "sh", "-c", ON_DISK, "sh"])
        .arg(site.node("a"))
        .arg(format!("size={DISK_BYTES}"))
        .arg(binary("convoy-agent"))
        .args(["--coordinator", &site.endpoints()])
        .args(["--node-id", "a", "--slots", "1", "--work-dir"])
        .arg(site.node("a"));
    let agent = Run::start(agent, &site.laptop());
    eventually("the node is alive", || site.node_state("a") == "alive");
    let filler = PathBuf::from(format!(
        "/proc/{}/root{}/filler",
        agent.pid(),
        site.node("a").display()
    ));
    fs::write(&filler, vec![1; DISK_BYTES + 1]).unwrap_err();

    // As a rule, one is placed on the full node before its agent has noticed.
    site.convoy(SUBMIT).unwrap();
    site.convoy(SUBMIT).unwrap();
    for job in [JOB, "photos-2"] {
        site.until(job, "the end", |job| job["state"] == "finished");
    }
    eventually("the node is unusable", || {
        let node = &site.json("nodes")["nodes"][0];
        node["state"] == "unusable"
            && node["reason"].to_string().contains("is full")
            && node["load"]["disk_free_bytes"].is_u64()
    });
    site.until(JOB, "the warning", |job| {
        job["warnings"]
            .to_string()
            .contains("node a could not make a copy")
    });
    fs::remove_file(filler).unwrap();
    eventually("the node is alive", || site.node_state("a") == "alive");
    site.until(JOB, "two copies", |job| job["warnings"][0].is_null());
}

#[test]
fn outage_of_a_shared_folder_costs_no_checkpoint() {
    let mut site = site(&["a", "b"], ENDLESS);
    let (mounted, unmounted) = (site.node("shared"), site.node("unmounted"));
    site.convoy(&format!(
        "submit photos.toml --workers 2 --set checkpoints.folder={}",
        mounted.display()
    ))
    .unwrap();
    site.until(JOB, "two checkpoints", |job| {
        !job["checkpoints"][1].is_null()
    });
    site.convoy("pause photos-1").unwrap();
    let paused = site.until(JOB, "the pause", |job| job["state"] == "paused");
    fs::rename(&mounted, &unmounted).unwrap();
    site.convoy("resume photos-1").unwrap();
    site.until(JOB, "the wait", |job| {
        job["state"] == "waiting" && newest(job).is_null()
    });

    site.kill("a");
    site.kill("b");
    fs::remove_dir_all(&mounted).unwrap();
    fs::rename(&unmounted, &mounted).unwrap();
    site.add_nodes(&["a", "b"], &[]);
    trains_on_without_going_back(&site, &paused);
}
