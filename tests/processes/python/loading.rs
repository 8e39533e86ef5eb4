//! The batches of a script's checks are loaded while the workers have something else to wait for.

use std::fs;

use harness::python::ScriptJob;

/// Kills a worker in step 3. Its replacement writes down how many batches it has requested when it
/// computes its first shard after the start, which is the check of the state that it has received.
const COUNTED_REQUESTS: &str = "
import os, sys
Loader = sys.modules['convoy_worker.data.loading'].Loader
plain_submit, plain_loss, requests = Loader.submit, loss, []
is_replacement = not os.path.exists('3.kill')
def submit(loader, request):
    requests.append(request.is_training)
    return plain_submit(loader, request)
Loader.submit = submit
def loss(model, batch, progress):
    if is_replacement and progress.step > 0 and not os.path.exists('requests.json'):
        with open('requests.json', 'w') as file:
            file.write(str(sum(requests)))
    requests.clear()
    return plain_loss(model, batch, progress)
import kills
kills.install(globals())
";

#[test]
#[ignore = "starts PyTorch three times"]
fn long_replacement_loads_its_first_batches_together_with_that_of_its_check() {
    let Some(job) = ScriptJob::tiny(COUNTED_REQUESTS) else {
        return;
    };
    job.write("kills.py", include_str!("../../harness/python/kills.py"));
    job.write("3.kill", "");
    job.train("--workers 2 --set elastic.min_workers=2 --set training.data_threads=3");
    let requests = fs::read_to_string(job.path("requests.json")).unwrap();
    assert_eq!(requests, "3", "two data shards and one check");
}

#[test]
#[ignore = "trains for several of the windows in which workers are compared"]
fn long_worker_that_waits_for_equally_slow_data_is_no_straggler() {
    // One loader pauses once. The other then stays ahead, and only the first worker ever waits.
    let code = "
import os, time
reads = 0
read = Points.__getitem__
def read_slowly(self, index):
    global reads
    reads += 1
    time.sleep(0.025)
    if reads == 200:
        try:
            os.mkdir(os.environ['PAUSED'])
            time.sleep(2)
        except FileExistsError:
            pass
    return read(self, index)
Points.__getitem__ = read_slowly";
    let Some(mut job) = ScriptJob::tiny(code) else {
        return;
    };
    let paused = job.path("data");
    job.variables
        .insert("PAUSED".to_owned(), paused.clone().into());
    let run = "run train.toml --workers 2 --set training.epochs=1 --set training.data_threads=1 \
               --set python.parameters.samples=2400";
    let text = job.expect(run, 0, &[]);
    assert!(paused.exists());
    assert!(!text.contains("is slow"), "{text}");
}
