//! `convoy bench nodes --self-test`: shows on this machine that a throttled node is found.

use std::time::Duration;

use anyhow::{Context, ensure};
use convoy_client::ChaosClient;
use convoy_common::ids::NodeId;
use convoy_common::limits::MAX_FAULT_MS;
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;
use convoy_proto::v1::node_fault::Fault as NodeFault;
use convoy_testbed::agents::Node;
use convoy_testbed::certificates::Security;
use convoy_testbed::coordinators::LocalCoordinators;
use convoy_testbed::hosts::Host;
use convoy_testbed::polling::eventually;
use convoy_testbed::scratch_folder::ScratchFolder;

use super::find_weak_nodes;
use crate::arguments::NodesArguments;
use crate::cluster::JobRunner;

const NODES: [&str; 4] = ["node-1", "node-2", "node-3", "node-4"];
const THROTTLED: &str = NODES[2];
/// How long agents may take to start and register.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a cluster, throttles one node, and fails unless the benchmark finds exactly that one.
pub(crate) async fn self_test(arguments: &NodesArguments) -> anyhow::Result<()> {
    let percent = arguments
        .self_test
        .context("this benchmark needs a cluster")?;
    let folder = ScratchFolder::create(&std::env::temp_dir(), "convoy-nodes")?;
    let host = Host::local();
    let config = "allow_chaos = true\n";
    let coordinators =
        LocalCoordinators::start(&host, folder.path(), 1, Security::Plaintext, config).await?;
    let mut agents = Vec::new();
    for name in NODES {
        let node = Node {
            name,
            slots: 1,
            gpus: false,
            shares_gpus: false,
            host: &host,
            folder: folder.path(),
        };
        agents.push(node.start(&coordinators, &["--allow-chaos"])?);
    }
    let mut runner = JobRunner::new(&coordinators.caller(), &arguments.cluster);
    eventually("the cluster's nodes", START_TIMEOUT, async || {
        agents.iter().try_for_each(|agent| agent.check())?;
        let nodes = runner.nodes().await?;
        let ready = nodes.iter().filter(|node| node.takes_uploads);
        Ok((ready.count() == NODES.len()).then_some(()))
    })
    .await?;
    let throttle = NodeFault::Throttle(v1::Throttle {
        worker: None,
        for_ms: MAX_FAULT_MS,
        percent,
    });
    let chaos = ChaosClient::new(coordinators.caller().with_new_client_id());
    let node = NodeId::try_from(THROTTLED.to_owned())?;
    chaos.inject_node_fault(&node, throttle).await?;
    eprint_line(format_args!("{THROTTLED} is throttled by {percent}%"));
    let weak = find_weak_nodes(arguments, &mut runner).await?;
    ensure!(
        weak == [THROTTLED],
        "only {THROTTLED} is throttled, but the weak nodes are {weak:?}; throttle by more than \
         --margin, on an idle machine"
    );
    print_line("the throttled node was found, and no other");
    Ok(())
}
