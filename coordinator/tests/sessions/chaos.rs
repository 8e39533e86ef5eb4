//! Tests fault injection through the gRPC API.

use convoy_client::{AgentSession, Caller, ChaosClient, ClientError, CoordinatorAddress};
use convoy_common::ids::NodeId;
use convoy_coordinator::Coordinator;
use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive as ToAgent;
use convoy_proto::v1::agent_report::Report as FromAgent;
use convoy_proto::v1::coordinator_fault::Fault as CoordinatorFault;
use convoy_proto::v1::disturbed::Outcome;
use convoy_proto::v1::node_fault::Fault as NodeFault;
use tokio::time::{Instant, timeout_at};

use super::queue::connect_agent;
use super::{TIMEOUT, settings, start};

fn node() -> NodeId {
    NodeId::try_from("n1".to_owned()).unwrap()
}

/// Waits for the agent's next fault directive, responds with `outcome`, and returns the fault.
async fn respond_to_fault(agent: &mut AgentSession, outcome: Outcome) -> Option<NodeFault> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let directive = timeout_at(deadline, agent.next_directive()).await.unwrap();
        if let ToAgent::Disturb(v1::Disturb { request, fault }) = directive.unwrap().unwrap() {
            let outcome = Some(outcome);
            let report = v1::Disturbed { request, outcome };
            agent.send(FromAgent::Disturbed(report)).await.unwrap();
            return fault.and_then(|fault| fault.fault);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_fault_is_forwarded_to_the_agent_which_may_reject_it() {
    let (mut settings, _folder) = settings();
    settings.allow_chaos = true;
    let coordinator = Coordinator::start(settings).await.unwrap();
    let address = CoordinatorAddress::from(coordinator.address()).into();
    let mut agent = connect_agent(&address, "n1", 1).await;
    let chaos = ChaosClient::new(Caller::new(address));
    let fault = NodeFault::KillAgent(v1::KillAgent {});
    let node = node();

    let done = Outcome::Done("killed it".to_owned());
    let (result, received) = tokio::join!(
        chaos.inject_node_fault(&node, fault.clone()),
        respond_to_fault(&mut agent, done)
    );
    assert_eq!(result.unwrap(), "killed it");
    assert_eq!(received.as_ref(), Some(&fault));

    let failure = Outcome::Failure("it is not allowed".to_owned());
    let (result, _) = tokio::join!(
        chaos.inject_node_fault(&node, fault),
        respond_to_fault(&mut agent, failure)
    );
    let error = result.unwrap_err();
    assert!(matches!(error, ClientError::Rejected { .. }), "{error}");
    let expected = "no fault was injected on node n1: it is not allowed";
    assert!(error.to_string().ends_with(expected), "{error}");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_without_allow_chaos_rejects_faults_with_a_hint() {
    let (coordinator, address, _folder) = start().await;
    let chaos = ChaosClient::new(Caller::new(address));
    let coordinator_address = CoordinatorAddress::from(coordinator.address());
    let kill = CoordinatorFault::Kill(v1::KillCoordinator {});
    let repair = NodeFault::Mend(v1::Mend {});
    for error in [
        chaos
            .inject_coordinator_fault(&coordinator_address, kill)
            .await
            .unwrap_err(),
        chaos.inject_node_fault(&node(), repair).await.unwrap_err(),
    ] {
        let expected = "coordinator 1 does not allow chaos: start it with --allow-chaos, or set allow_chaos = true";
        assert!(error.to_string().contains(expected), "{error}");
        let ClientError::Rejected { code, .. } = error else {
            panic!("{error}")
        };
        assert_eq!(code, tonic::Code::FailedPrecondition);
    }
    coordinator.shutdown().await;
}
