//! Tests nodes whose disks are lost, unmounted, corrupt or full: which checkpoints survive, and
//! what the CLI reports.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use harness::{Run, Site, binary, eventually};
use serde_json::Value;

use crate::ENDLESS_EPOCHS;
use crate::disks::ON_TMPFS_SCRIPT;
use crate::inputs::{assert_contains_all, start_site};
use crate::machine::mount_namespace;

const JOB: &str = "photos-1";
const SUBMIT: &str = "submit photos.toml --workers 1";

fn newest_checkpoint(job: &Value) -> &Value {
    job["checkpoints"]
        .as_array()
        .and_then(|checkpoints| checkpoints.last())
        .unwrap_or(&Value::Null)
}

fn corrupt_newest_checkpoint(site: &Site, node: &str, job: &Value) {
    let step = newest_checkpoint(job)["step"].as_u64().unwrap();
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

/// Trains a job on node `a` until it has a checkpoint, and pauses it.
fn paused_job() -> (Site, Value) {
    let site = start_site(&["a"], ENDLESS_EPOCHS);
    site.convoy(SUBMIT).unwrap();
    site.wait_for_job(JOB, "a checkpoint", |job| !newest_checkpoint(job).is_null());
    site.convoy("pause photos-1").unwrap();
    let job = site.wait_for_job(JOB, "the pause", |job| job["state"] == "paused");
    (site, job)
}

fn assert_continues_without_rollback(site: &Site, paused: &Value) {
    site.wait_for_job(JOB, "a later checkpoint", |job| {
        newest_checkpoint(job)["step"].as_u64() > newest_checkpoint(paused)["step"].as_u64()
    });
    assert_eq!(site.json("audit photos-1")["restores"], 0);
}

#[test]
fn commands_warn_before_and_after_the_last_copy_of_a_final_model_is_lost() {
    let mut site = start_site(&["a"], 2);
    site.convoy(SUBMIT).unwrap();
    let job = site.wait_for_job(JOB, "the end", |job| job["state"] == "finished");
    let single_copy_warning =
        "the final model has only one copy, on node a: no other node is available";
    assert_eq!(job["warnings"][0], single_copy_warning);
    assert_eq!(
        site.json("ps --all")["jobs"][0]["warnings"][0],
        single_copy_warning
    );
    let model = "the final model of job photos-1";
    assert_contains_all(
        &site.convoy("drain a --wait").unwrap_err(),
        &[model, "would be lost"],
    );

    site.add_nodes(&["b"], &[]);
    assert_contains_all(
        &site.convoy("drain a --wait").unwrap(),
        &["only one other node has", model],
    );
    corrupt_newest_checkpoint(&site, "b", &job);
    site.convoy("drain a --undo").unwrap();
    site.convoy("drain a --wait").unwrap();
    site.kill("a");
    eventually("the node is lost", || site.node_state("a") == "lost");
    site.convoy("forget a").unwrap();
    site.convoy("fetch photos-1").unwrap();

    site.kill("b");
    eventually("the node is lost", || site.node_state("b") == "lost");
    assert_contains_all(&site.convoy("forget b").unwrap_err(), &[model, "--force"]);
    assert_contains_all(&site.convoy("forget b --force").unwrap(), &[model]);
    assert_contains_all(
        &site.convoy("fetch photos-1").unwrap_err(),
        &["final model of step 4 was lost", "with node b"],
    );
    let doctor = site.command("doctor").output().unwrap().stdout;
    assert_contains_all(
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
    let job = site.wait_for_job(JOB, "the loss", |job| {
        job["reason"].to_string().contains("--from-start")
    });
    assert_contains_all(&job["warnings"].to_string(), &["was lost with node a"]);
    eventually("its slot is free", || {
        site.json("nodes")["nodes"][0]["used"][0].is_null()
    });
    site.wait_for_job(JOB, "the wait", |job| job["state"] == "waiting");

    site.kill("a");
    let _ = fs::remove_dir_all(&mounted);
    fs::rename(&unmounted, &mounted).unwrap();
    site.add_nodes(&["a"], &[]);
    assert_continues_without_rollback(&site, &paused);
}

#[test]
fn corrupt_copy_is_replaced_from_the_other_node_without_rollback() {
    let (mut site, paused) = paused_job();
    site.add_nodes(&["b"], &[]);
    site.wait_for_job(JOB, "two copies", |job| job["warnings"][0].is_null());
    corrupt_newest_checkpoint(&site, "a", &paused);
    site.convoy("resume photos-1").unwrap();
    assert_continues_without_rollback(&site, &paused);
}

#[test]
fn node_with_a_full_disk_fails_no_job_and_is_unusable_until_space_is_freed() {
    const DISK_BYTES: usize = 8 << 20;
    let Some(namespace) = mount_namespace() else {
        return;
    };
    let site = start_site(&["b"], 1);
    let mut agent = Command::new("unshare");
    agent
        .args([namespace, "sh", "-c", ON_TMPFS_SCRIPT, "sh"])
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

    // Usually one of these jobs is placed on the full node before its agent notices.
    site.convoy(SUBMIT).unwrap();
    site.convoy(SUBMIT).unwrap();
    for job in [JOB, "photos-2"] {
        site.wait_for_job(job, "the end", |job| job["state"] == "finished");
    }
    eventually("the node is unusable", || {
        let node = &site.json("nodes")["nodes"][0];
        node["state"] == "unusable"
            && node["reason"].to_string().contains("is full")
            && node["load"]["disk_free_bytes"].is_u64()
    });
    site.wait_for_job(JOB, "the warning", |job| {
        job["warnings"]
            .to_string()
            .contains("node a could not make a copy")
    });
    fs::remove_file(filler).unwrap();
    eventually("the node is alive", || site.node_state("a") == "alive");
    site.wait_for_job(JOB, "two copies", |job| job["warnings"][0].is_null());
}

#[test]
fn shared_folder_outage_loses_no_checkpoint() {
    let mut site = start_site(&["a", "b"], ENDLESS_EPOCHS);
    let (mounted, unmounted) = (site.node("shared"), site.node("unmounted"));
    site.convoy(&format!(
        "submit photos.toml --workers 2 --set checkpoints.folder={}",
        mounted.display()
    ))
    .unwrap();
    site.wait_for_job(JOB, "two checkpoints", |job| {
        !job["checkpoints"][1].is_null()
    });
    site.convoy("pause photos-1").unwrap();
    let paused = site.wait_for_job(JOB, "the pause", |job| job["state"] == "paused");
    fs::rename(&mounted, &unmounted).unwrap();
    site.convoy("resume photos-1").unwrap();
    site.wait_for_job(JOB, "the wait", |job| {
        job["state"] == "waiting" && newest_checkpoint(job).is_null()
    });

    site.kill("a");
    site.kill("b");
    fs::remove_dir_all(&mounted).unwrap();
    fs::rename(&unmounted, &mounted).unwrap();
    site.add_nodes(&["a", "b"], &[]);
    assert_continues_without_rollback(&site, &paused);
}
