//! The host checks of `convoy doctor`: configuration files, ports, clock and disk.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use convoy_cli::failure::error_text;
use convoy_common::config::{AgentConfig, CoordinatorConfig};
use convoy_common::document::Document;
use convoy_launch::checks::free_space;
use convoy_setup::commands;

use super::DoctorReport;
use crate::arguments::{DEFAULT_PORT, DoctorArguments};

/// A slower fsync is reported, because every coordinator commit waits for one. etcd recommends the
/// same limit.
const SLOW_SYNC: Duration = Duration::from_millis(10);
/// The disk benchmark stops after this many writes or `SYNC_TIME_LIMIT`.
const MAX_SYNCS: u64 = 100;
const SYNC_TIME_LIMIT: Duration = Duration::from_secs(2);

pub(super) fn check(report: &mut DoctorReport, arguments: &DoctorArguments) {
    let folder = arguments
        .config_dir
        .as_deref()
        .unwrap_or(Path::new("/etc/convoy"));
    let coordinator = check_config::<CoordinatorConfig>(report, &folder.join("coordinator.toml"));
    let agent = check_config::<AgentConfig>(report, &folder.join("agent.toml"));
    let listen = coordinator
        .as_ref()
        .map_or(DEFAULT_PORT, |config| config.listen.port());
    check_ports(report, "listen", "convoy-coordinator", [listen; 2]);
    if let Some(agent) = agent {
        report.extend(free_space(&agent.work_dir));
        let ranges = [
            ("copy_port", Some([agent.copy_port; 2])),
            (
                "metrics_listen",
                agent.metrics_listen.map(|address| [address.port(); 2]),
            ),
            ("data_port_range", agent.data_port_range),
        ];
        // Port 0 means any free port, which needs no check.
        for (key, range) in ranges {
            if let Some([first, last]) = range
                && first > 0
            {
                check_ports(report, key, "convoy-agent", [first, last]);
            }
        }
    }
    check_sandbox(report);
    check_clock(report);
    // The data folder may not exist yet, so use its nearest existing ancestor.
    let configured_dir = coordinator
        .as_ref()
        .and_then(|config| config.data_dir.ancestors().find(|folder| folder.is_dir()));
    check_disk(
        report,
        arguments
            .data_dir
            .as_deref()
            .or(configured_dir)
            .unwrap_or(Path::new(".")),
    );
}

/// Returns the configuration in `file`, if it exists and is valid.
fn check_config<D: Document>(report: &mut DoctorReport, file: &Path) -> Option<D> {
    if !file.exists() {
        return None;
    }
    let result = convoy_toml_files::read(file);
    match &result {
        Ok(_) => report.ok("config", &file.display().to_string()),
        Err(error) => report.problem(
            "config",
            &error_text(error),
            &format!("correct {}", file.display()),
        ),
    }
    result.ok()
}

/// Binds each port on all addresses and closes it again without accepting a connection.
fn check_ports(report: &DoctorReport, key: &str, program: &str, [first, last]: [u16; 2]) {
    let bind_error = |port| {
        Some((
            port,
            TcpListener::bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))).err()?,
        ))
    };
    match (first..=last).find_map(bind_error) {
        None if first == last => report.ok("ports", &format!("{first} is free ({key})")),
        None => report.ok("ports", &format!("{first} to {last} are free ({key})")),
        Some((port, error)) if error.kind() == ErrorKind::AddrInUse => {
            report.note(
                "ports",
                &format!("{port} is in use ({key})"),
                &format!(
                    "this is expected if {program} runs here; otherwise change {key}, or stop \
                     the process that uses the port (see `ss -ltnp`)"
                ),
            );
        }
        Some((port, error)) => report.note(
            "ports",
            &format!("cannot listen on port {port} ({key}): {error}"),
            &format!("set {key} above 1023"),
        ),
    }
}

fn check_sandbox(report: &DoctorReport) {
    // A missing program is reported with the libraries.
    let Ok(agent) = convoy_process::sibling_binary("convoy-agent") else {
        return;
    };
    match convoy_sandbox::check(&agent) {
        Ok(()) => report.ok(
            "sandbox",
            "this user can create sandboxes for non-admin users' jobs",
        ),
        Err(error) => report.note(
            "sandbox",
            &format!(
                "this account can't create the sandboxes that non-admin users' jobs need: {}",
                error_text(&error)
            ),
            convoy_sandbox::REQUIREMENTS,
        ),
    }
}

fn check_clock(report: &DoctorReport) {
    let hint = "clocks in a cluster must agree to within 300 s: run chrony or systemd-timesyncd on each host";
    let output = commands::capture(
        Command::new("timedatectl").args(["show", "--value", "--property=NTPSynchronized"]),
        "timedatectl",
    );
    match output.as_deref().map(str::trim) {
        Ok("yes") => report.ok("clock", "synchronised"),
        Ok(_) => report.note("clock", "not synchronised", hint),
        Err(_) => report.note(
            "clock",
            "cannot check synchronisation: timedatectl is not responding",
            hint,
        ),
    }
}

fn check_disk(report: &mut DoctorReport, folder: &Path) {
    report.extend(free_space(folder));
    let path = folder.display();
    let times = match measure_fsync(folder) {
        Ok(times) => times,
        Err(error) => {
            return report.note(
                "disk",
                &format!("cannot measure fsync latency in {path}: {error}"),
                "set --data-dir to a writable folder on that disk",
            );
        }
    };
    let (median, slowest) = (times[times.len() / 2], times[times.len() - 1]);
    let [median_ms, max_ms] = [median, slowest].map(|time| 1e3 * time.as_secs_f64());
    let message = format!(
        "fsync takes {median_ms:.2} ms in {path} (median; the slowest took {max_ms:.2} ms)"
    );
    match median <= SLOW_SYNC {
        true => report.ok("disk", &message),
        false => report.note(
            "disk",
            &message,
            "slow disk writes delay recovery; put the coordinator's data_dir on a local SSD",
        ),
    }
}

/// Returns the sorted latencies of small synced appends; never empty.
fn measure_fsync(folder: &Path) -> io::Result<Vec<Duration>> {
    const RECORD: [u8; 512] = [1; 512];
    let (file, mut times) = (tempfile::tempfile_in(folder)?, Vec::new());
    for index in 0..MAX_SYNCS {
        let started = Instant::now();
        file.write_all_at(&RECORD, index * RECORD.len() as u64)?;
        file.sync_data()?;
        times.push(started.elapsed());
        if times.iter().sum::<Duration>() > SYNC_TIME_LIMIT {
            break;
        }
    }
    times.sort_unstable();
    Ok(times)
}
