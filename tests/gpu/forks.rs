//! `convoy fork --gpus`.

use harness::{Bench, Run};

use crate::gpus::Gpus;
use crate::training::with_all_in_play;

#[test]
fn fork_without_a_change_ends_with_its_parents_bytes() {
    let (gpus, workers) = Gpus::up_to(2);
    let bench = Bench::new();
    let _ = bench.spec(1, |spec| with_all_in_play(spec + "every_steps = 7\n"));
    for words in ["run tiny.toml", "fork tiny-1 --step 7"] {
        let mut command = bench.command(&format!("{words} --gpus --workers {workers}"));
        gpus.offer_to(&mut command);
        let ended = Run::start(command, bench.folder.path()).wait();
        assert_eq!(ended.code, Some(0), "{}", ended.text);
    }
    assert_eq!(bench.weights("tiny-2"), bench.weights("tiny-1"));
}
