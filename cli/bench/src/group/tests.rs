//! Tests of `ProcessGroup`, with shell scripts as members.

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

fn shell(script: &str) -> impl Fn() -> Command {
    let script = script.to_owned();
    move || {
        let mut command = Command::new("sh");
        command.args(["-c", &script, "member"]);
        command
    }
}

const HANDSHAKE: &str =
    r#"echo '{"listening":"a:'$2'"}'; read peers; echo '{"ready":{"version":"7"}}'"#;

async fn start_group(world: u32, script: &str) -> anyhow::Result<ProcessGroup> {
    ProcessGroup::start("test", world, shell(&format!("{HANDSHAKE}; {script}"))).await
}

fn error_message(result: anyhow::Result<impl Sized>) -> String {
    result.err().map(|error| format!("{error:#}")).unwrap()
}

#[tokio::test]
async fn members_respond_to_each_turn_and_exit_when_stdin_closes() {
    let script = r#"while read line; do echo '{"seconds":[1.5,2],"wrong":'$2'}'; done"#;
    let mut group = start_group(2, script).await.unwrap();
    assert_eq!(group.metadata()["facts"]["version"], "7");
    for _ in 0..3 {
        let results = group
            .run_turn(&json!({ "steps": 1 }), TIMEOUT)
            .await
            .unwrap();
        assert_eq!(results[1].seconds, [1.5, 2.0]);
        assert_eq!([results[0].wrong, results[1].wrong], [0, 1]);
    }
    group.shutdown().await.unwrap();
}

#[tokio::test]
async fn crashed_member_is_reported_with_its_stderr() {
    let mut group = start_group(
        2,
        r#"read line; [ $2 = 0 ] && read line; echo oh no >&2; exit 3"#,
    )
    .await
    .unwrap();
    let message = error_message(group.run_turn(&json!({}), TIMEOUT).await);
    assert!(
        message.contains("test, process 1 ended (exit code 3)"),
        "{message}"
    );
    assert!(message.contains("oh no"), "{message}");
}

#[tokio::test]
async fn unresponsive_member_times_out_and_is_killed_on_drop() {
    let mut group = start_group(1, "read line; sleep 1000").await.unwrap();
    let child = group.members[0].child.0.clone();
    let message = error_message(group.run_turn(&json!({}), Duration::ZERO).await);
    assert!(message.contains("gave no answer within 0 s"), "{message}");
    drop(group);
    assert_eq!(
        child.exit().unwrap().message,
        "killed by signal 9 (SIGKILL)"
    );
}

#[tokio::test]
async fn malformed_response_is_quoted_in_the_error() {
    let mut group = start_group(1, "read line; echo nonsense; read line")
        .await
        .unwrap();
    let message = error_message(group.run_turn(&json!({}), TIMEOUT).await);
    assert!(message.contains("invalid reply: \"nonsense\""), "{message}");
}
