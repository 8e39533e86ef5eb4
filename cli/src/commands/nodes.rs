//! `convoy nodes`.

use std::process::ExitCode;

use comfy_table::Cell;
use convoy_cli::display::list::{Column, list, node_state, or_dash};
use convoy_cli::formatting::{grouped, last_seen, memory, one_line, percent_roughly, size};
use convoy_client::JobsClient;
use convoy_output::print_line;
use convoy_status::{Device, Node, NodePage};

use super::block_on;
use crate::arguments::{ListForm, NodesArguments};

const COLUMNS: [Column<Node>; 13] = [
    Column::always("NODE", |node| Cell::new(&node.node)),
    Column::always("STATE", |node| node_state(node.state)),
    Column::always("SLOTS", |node| {
        Cell::new(format_args!("{}/{}", node.used.len(), node.slots))
    }),
    Column::wide("CPU", |node| {
        let load = node.load.as_ref();
        or_dash(load.map(|load| format!("{:.1}/{}", load.busy_processors, load.processors)))
    }),
    Column::wide("MEMORY", |node| {
        let load = node.load.as_ref();
        or_dash(load.map(|load| memory(load.memory_used_bytes, load.memory_bytes)))
    }),
    Column::wide("DEVICES", |node| {
        let devices = node.load.iter().flat_map(|load| &load.devices);
        or_dash(joined(devices.map(device)))
    }),
    Column::wide("HEARTBEAT", |node| or_dash(node.silent_ms.map(last_seen))),
    Column::always("ADDRESS", |node| Cell::new(one_line(&node.address))),
    Column::always("MEM/WORKER", |node| {
        let limit = node.worker_memory_bytes;
        or_dash(limit.map(|bytes| format!("{} MiB", grouped(bytes >> 20))))
    }),
    Column::always("LABELS", |node| {
        let labels = node.labels.iter();
        or_dash(joined(labels.map(|(key, value)| format!("{key}={value}"))))
    }),
    Column::always("BUILD", |node| Cell::new(one_line(&node.build))),
    // After the older columns, which scripts count.
    Column::always("DISK-FREE", |node| {
        let load = node.load.as_ref();
        or_dash(load.and_then(|load| load.disk_free_bytes).map(size))
    }),
    Column::always("REASON", |node| Cell::new(one_line(&node.reason))),
];

/// Lists nodes by their ids.
pub(crate) fn nodes(arguments: &NodesArguments) -> anyhow::Result<ExitCode> {
    let jobs = JobsClient::new(arguments.coordinators.caller()?);
    let nodes = block_on(async { Ok(jobs.list_nodes().await?) })?;
    let nodes: Vec<Node> = nodes.into_iter().map(Node::from).collect();
    match arguments.output {
        ListForm::Table => print_line(list(&COLUMNS, false, &nodes)),
        ListForm::Wide => print_line(list(&COLUMNS, true, &nodes)),
        ListForm::Json => {
            let next = None;
            print_line(serde_json::to_string_pretty(&NodePage { nodes, next })?);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// `0: 93.1 % 40.2/80.0 GiB 61 C`, or why it can't be used.
fn device(device: &Device) -> String {
    let mut words = vec![format!("{}:", device.index)];
    if let Some(fault) = &device.fault {
        words.push(fault.clone());
        return words.join(" ");
    }
    let busy = device.utilization;
    words.extend(busy.map(|busy| percent_roughly(f64::from(busy))));
    let used = device.memory_used_bytes.zip(device.memory_bytes);
    words.extend(used.map(|(used, all)| memory(used, all)));
    words.extend(device.temperature_celsius.map(|at| format!("{at:.0} C")));
    words.join(" ")
}

fn joined(texts: impl Iterator<Item = String>) -> Option<String> {
    let texts: Vec<String> = texts.collect();
    (!texts.is_empty()).then(|| one_line(&texts.join(",")))
}

#[cfg(test)]
mod tests {
    use convoy_proto::v1;

    use super::*;

    fn node(id: &str) -> v1::NodeView {
        v1::NodeView {
            node_id: id.to_owned(),
            slots: 4,
            advertised_host: "10.0.1.11".to_owned(),
            build: "0.1.0".to_owned(),
            protocol_version: 1,
            ..Default::default()
        }
    }

    fn held(slot: u32, job: &str, worker_id: u32) -> v1::SlotUse {
        v1::SlotUse {
            slot,
            worker: Some(v1::WorkerRef {
                job_id: job.to_owned(),
                worker_id,
                incarnation: 1,
            }),
        }
    }

    fn lines(nodes: impl IntoIterator<Item = v1::NodeView>, is_wide: bool) -> Vec<String> {
        let nodes: Vec<Node> = nodes.into_iter().map(Node::from).collect();
        let table = list(&COLUMNS, is_wide, &nodes).to_string();
        table
            .lines()
            .map(|line| line.trim_end().to_owned())
            .collect()
    }

    #[test]
    fn each_node_is_a_line_with_its_labels_limit_and_reason() {
        let busy = v1::NodeView {
            labels: [
                ("rack".to_owned(), "r1".to_owned()),
                ("gpu".to_owned(), "h100".to_owned()),
            ]
            .into(),
            worker_memory_bytes: Some(16 << 30),
            used: vec![held(0, "a-1", 0), held(1, "b-2", 0), held(2, "b-2", 1)],
            ..node("n1")
        };
        let lost = v1::NodeView {
            lost: Some("no heartbeat from its agent for 3.1 s".to_owned()),
            ..node("n2")
        };
        let drains = v1::NodeView {
            drains: Some("its agent leaves: the agent received SIGTERM".to_owned()),
            used: vec![held(0, "a-1", 1)],
            ..node("n3")
        };
        assert_eq!(
            lines([busy, lost, drains], false),
            [
                " NODE  STATE   SLOTS  ADDRESS    MEM/WORKER  LABELS            BUILD  DISK-FREE  REASON",
                " n1    alive   3/4    10.0.1.11  16,384 MiB  gpu=h100,rack=r1  0.1.0  -          runs 1 worker of a-1, runs 2 workers of b-2, 1 of 4 slots free",
                " n2    lost    0/4    10.0.1.11  -           -                 0.1.0  -          no heartbeat from its agent for 3.1 s",
                " n3    drains  1/4    10.0.1.11  -           -                 0.1.0  -          its agent leaves: the agent received SIGTERM, runs 1 worker of a-1",
            ]
        );
    }

    #[test]
    fn wide_line_tells_how_busy_a_node_and_its_devices_are() {
        let device = |index, fault| v1::Device {
            index,
            utilization: Some(0.931),
            memory_bytes: Some(80 << 30),
            memory_used_bytes: Some(40 << 30),
            temperature_celsius: Some(61.2),
            fault,
            ..Default::default()
        };
        let load = v1::NodeLoad {
            processors: 16,
            busy_processors: 3.24,
            memory_bytes: 64 << 30,
            memory_used_bytes: 12 << 30,
            devices: vec![device(0, None), device(1, Some("is lost".to_owned()))],
            workers: Vec::new(),
            disk_free_bytes: Some(7_500_000_000),
        };
        let busy = v1::NodeView {
            load: Some(load),
            silent_ms: Some(430),
            ..node("n1")
        };
        let lines = lines([busy, node("n2")], true);
        let words = [
            "3.2/16",
            "7.5",
            "12.0/64.0 GiB",
            "0: 93.1 % 40.0/80.0 GiB 61 C,1: is lost",
            "0.4 s ago",
        ];
        for word in words {
            assert!(lines[1].contains(word), "{word} is not in {lines:#?}");
        }
        assert!(lines[0].ends_with("REASON"), "{}", lines[0]);
    }
}
