//! Ports, clock and disk of this machine.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use convoy_common::config::{AgentConfig, CoordinatorConfig};
use convoy_setup::commands;

use super::Report;
use crate::arguments::DoctorArguments;
use crate::checks::free_space;

/// Where commands look for a coordinator by default.
const USUAL_PORT: u16 = 7_700;
/// Every decision of the coordinators waits for one fsync; etcd asks for the same of its disks.
const SLOW_SYNC: Duration = Duration::from_millis(10);
/// A disk is measured by so many writes, or for so long.
const MOST_SYNCS: u64 = 100;
const SYNC_LIMIT: Duration = Duration::from_secs(2);

pub(super) fn check(report: &mut Report, arguments: &DoctorArguments) {
    let folder = arguments
        .config_dir
        .as_deref()
        .unwrap_or(Path::new("/etc/convoy"));
    let file = |name| Some(folder.join(name)).filter(|file| file.exists());
    let coordinator = file("coordinator.toml").and_then(|file| {
        valid(
            report,
            &file,
            convoy_documents::read::<CoordinatorConfig>(&file),
        )
    });
    let agent = file("agent.toml")
        .and_then(|file| valid(report, &file, convoy_documents::read::<AgentConfig>(&file)));
    let listen = coordinator
        .as_ref()
        .map_or(USUAL_PORT, |config| config.listen.port());
    ports(report, "listen", "convoy-coordinator", [listen; 2]);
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
        for (key, range) in ranges {
            range
                .into_iter()
                .filter(|[first, _]| *first > 0)
                .for_each(|range| ports(report, key, "convoy-agent", range));
        }
    }
    clock(report);
    // It need not exist yet.
    let configured = coordinator
        .as_ref()
        .and_then(|config| config.data_dir.ancestors().find(|folder| folder.is_dir()));
    disk(
        report,
        arguments
            .data_dir
            .as_deref()
            .or(configured)
            .unwrap_or(Path::new(".")),
    );
}

fn valid<T>(
    report: &mut Report,
    file: &Path,
    read: Result<T, impl std::fmt::Display>,
) -> Option<T> {
    match &read {
        Ok(_) => report.fine("config", &file.display().to_string()),
        Err(error) => report.problem(
            "config",
            &format!("{error:#}"),
            &format!("correct {}", file.display()),
        ),
    }
    read.ok()
}

/// A port is tried on all addresses at once, and closed before anybody could be answered.
fn ports(report: &Report, key: &str, program: &str, [first, last]: [u16; 2]) {
    let refused = |port| {
        Some((
            port,
            TcpListener::bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))).err()?,
        ))
    };
    match (first..=last).find_map(refused) {
        None if first == last => report.fine("ports", &format!("{first} is free ({key})")),
        None => report.fine("ports", &format!("{first} to {last} are free ({key})")),
        Some((port, error)) if error.kind() == ErrorKind::AddrInUse => {
            report.note(
                "ports",
                &format!("{port} is in use ({key})"),
                &format!(
                    "fine if {program} runs here; else change {key}, or end what `ss -ltnp` shows"
                ),
            );
        }
        Some((port, error)) => report.note(
            "ports",
            &format!("{port} ({key}): {error}"),
            &format!("set {key} above 1023"),
        ),
    }
}

fn clock(report: &Report) {
    let cure =
        "clocks of a cluster must agree to 300 s: run chrony or systemd-timesyncd on each host";
    let asked = commands::capture(
        Command::new("timedatectl").args(["show", "--value", "--property=NTPSynchronized"]),
        "timedatectl",
    );
    match asked.as_deref().map(str::trim) {
        Ok("yes") => report.fine("clock", "synchronised"),
        Ok(_) => report.note("clock", "not synchronised", cure),
        Err(_) => report.note(
            "clock",
            "not known to be synchronised: timedatectl does not answer",
            cure,
        ),
    }
}

fn disk(report: &mut Report, folder: &Path) {
    report.extend(free_space(folder));
    let shown = folder.display();
    let times = match sync_times(folder) {
        Ok(times) => times,
        Err(error) => {
            return report.note(
                "disk",
                &format!("{shown} was not measured: {error}"),
                "name a folder on that disk that you can write to with --data-dir",
            );
        }
    };
    let (median, slowest) = (times[times.len() / 2], times[times.len() - 1]);
    let [usual, worst] = [median, slowest].map(|time| 1e3 * time.as_secs_f64());
    let found = format!("fsync takes {usual:.2} ms (median; at most {worst:.2}) in {shown}");
    match median <= SLOW_SYNC {
        true => report.fine("disk", &found),
        false => report.note(
            "disk",
            &found,
            "recoveries wait for it: put the coordinator's data_dir on a local SSD",
        ),
    }
}

/// Of small appends, sorted; at least one.
fn sync_times(folder: &Path) -> io::Result<Vec<Duration>> {
    const RECORD: [u8; 512] = [1; 512];
    let (file, mut times) = (tempfile::tempfile_in(folder)?, Vec::new());
    for index in 0..MOST_SYNCS {
        let began = Instant::now();
        file.write_all_at(&RECORD, index * RECORD.len() as u64)?;
        file.sync_data()?;
        times.push(began.elapsed());
        if times.iter().sum::<Duration>() > SYNC_LIMIT {
            break;
        }
    }
    times.sort_unstable();
    Ok(times)
}
