//! Faults that are caused on purpose, over the wire.

use convoy_client::{AgentSession, Caller, ChaosClient, ClientError, CoordinatorAddress};
use convoy_common::ids::NodeId;
use convoy_coordinator::Coordinator;
use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive as ToAgent;
use convoy_proto::v1::agent_report::Report as FromAgent;
use convoy_proto::v1::coordinator_fault::Fault as CoordinatorFault;
use convoy_proto::v1::disturbed::Outcome;
use convoy_proto::v1::node_fault::Fault as NodeFault;
use tokio::time::timeout;

use super::queue::agent;
use super::{PATIENCE, settings, start};

fn node() -> NodeId {
    NodeId::try_from("n1".to_owned()).unwrap()
}

/// Answers the next fault that the agent is told to cause; which one it is.
async fn obey(agent: &mut AgentSession, outcome: Outcome) -> Option<NodeFault> {
    loop {
        let directive = timeout(PATIENCE, agent.next_directive()).await.unwrap();
        if let ToAgent::Disturb(v1::Disturb { request, fault }) = directive.unwrap().unwrap() {
            let outcome = Some(outcome);
            let disturbed = v1::Disturbed { request, outcome };
            agent.send(FromAgent::Disturbed(disturbed)).await.unwrap();
            return fault.and_then(|fault| fault.fault);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_is_disturbed_by_its_agent_which_may_refuse() {
    let (mut settings, _folder) = settings();
    settings.allow_chaos = true;
    let coordinator = Coordinator::start(settings).await.unwrap();
    let address = CoordinatorAddress::from(coordinator.address()).into();
    let mut agent = agent(&address, "n1", 1).await;
    let chaos = ChaosClient::new(Caller::new(address));
    let fault = NodeFault::KillAgent(v1::KillAgent {});
    let node = node();

    let done = Outcome::Done("killed it".to_owned());
    let (answered, told) = tokio::join!(
        chaos.inject_node_fault(&node, fault.clone()),
        obey(&mut agent, done)
    );
    assert_eq!(answered.unwrap(), "killed it");
    assert_eq!(told.as_ref(), Some(&fault));

    let no = Outcome::Failure("it is not allowed".to_owned());
    let (answered, _) = tokio::join!(chaos.inject_node_fault(&node, fault), obey(&mut agent, no));
    let refused = answered.unwrap_err();
    assert!(matches!(refused, ClientError::Rejected { .. }), "{refused}");
    let words = "node n1 was not disturbed: it is not allowed";
    assert!(refused.to_string().ends_with(words), "{refused}");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_that_does_not_allow_chaos_says_what_to_change() {
    let (coordinator, address, _folder) = start().await;
    let chaos = ChaosClient::new(Caller::new(address));
    let itself = CoordinatorAddress::from(coordinator.address());
    let kill = CoordinatorFault::Kill(v1::KillCoordinator {});
    let mend = NodeFault::Mend(v1::Mend {});
    for refused in [
        chaos
            .inject_coordinator_fault(&itself, kill)
            .await
            .unwrap_err(),
        chaos.inject_node_fault(&node(), mend).await.unwrap_err(),
    ] {
        let words = "coordinator 1 does not allow chaos: start it with --allow-chaos, or set allow_chaos = true";
        assert!(refused.to_string().contains(words), "{refused}");
        let ClientError::Rejected { code, .. } = refused else {
            panic!("{refused}")
        };
        assert_eq!(code, tonic::Code::FailedPrecondition);
    }
    coordinator.shutdown().await;
}
