//! Libraries and communicators that start slowly.

use convoy_gpu_stand_in::StandIn;
use harness::Bench;

use crate::gpus::Gpus;

const TIMEOUT: &str = "CONVOY_STARTUP_TIMEOUT_S";

fn check(stand_in: StandIn, timeout: &str, code: i32, phrases: &[&str]) {
    let Some(gpus) = Gpus::stand_in(stand_in) else {
        return;
    };
    let (bench, mut convoy) = (Bench::new(), gpus.convoy());
    convoy.env(TIMEOUT, timeout);
    let spec = bench.spec(1, |text| text);
    let ended = bench.run_by(convoy, &spec, 2, &["--gpus"]).wait_long();
    assert_eq!(ended.code, Some(code), "{}", ended.text);
    for phrase in phrases {
        assert!(ended.text.contains(phrase), "{phrase}: {}", ended.text);
    }
}

#[test]
fn libraries_that_load_too_slowly_name_the_timeout_to_raise() {
    check(
        StandIn::new().load_delay_s(3_600),
        "1",
        1,
        &["within 1 s", TIMEOUT],
    );
}

#[test]
fn timeout_that_is_no_number_of_seconds_is_refused() {
    for value in ["10m", "0"] {
        check(StandIn::new(), value, 1, &[TIMEOUT, "from 1 to 86400"]);
    }
}

#[test]
#[ignore = "long: the job tries for a minute"]
fn long_nccl_that_connects_too_slowly_names_the_timeout_to_raise() {
    check(StandIn::new().connect_delay_s(3_600), "10", 1, &[TIMEOUT]);
}

#[test]
#[ignore = "long: waits for four minutes"]
fn long_cold_start_of_minutes_trains_with_the_default_timeout() {
    check(
        StandIn::new().load_delay_s(65).connect_delay_s(125),
        "",
        0,
        &[],
    );
}
