//! Checks that the tensor allocator reuses freed memory. This is a separate binary, so that no
//! other test allocates concurrently.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::RangeInclusive;

use tch::{Device, Kind, Tensor};

const PAGE_BYTES: u64 = 4_096;
const TENSOR_BYTES: u64 = 64 << 20;
const ROUNDS: u64 = 4;

fn main() {
    convoy_torch::check_library().expect("the pinned libtorch is loaded");
    // Page faults are counted per thread, so the counting thread must touch all pages.
    tch::set_num_threads(1);
    tensors_of_other_sizes_reuse_freed_pages();
    std::thread::scope(|scope| {
        for values in [1..=127, 128..=u8::MAX] {
            scope.spawn(|| live_tensors_never_overlap(values));
        }
    });
    reusing_freed_memory_causes_few_page_faults();
    std::thread::spawn(reusing_freed_memory_causes_few_page_faults)
        .join()
        .expect("the same holds on other threads");
    println!("test result: ok. 4 passed; 0 failed");
}

fn reusing_freed_memory_causes_few_page_faults() {
    let elements = (TENSOR_BYTES / 4).cast_signed();
    let touch = || drop(Tensor::ones([elements], (Kind::Float, Device::Cpu)));
    touch();
    let before = page_faults();
    (0..ROUNDS).for_each(|_| touch());
    let faults = page_faults() - before;
    let pages = TENSOR_BYTES / PAGE_BYTES;
    assert!(
        faults < pages / 10,
        "{faults} page faults in {ROUNDS} rounds over {pages} pages"
    );
}

fn filled(bytes: u64, value: u8) -> Tensor {
    Tensor::full(
        [bytes.cast_signed()],
        i64::from(value),
        (Kind::Uint8, Device::Cpu),
    )
}

fn tensors_of_other_sizes_reuse_freed_pages() {
    const TOTAL_BYTES: u64 = 4 * TENSOR_BYTES;
    let before = resident_bytes();
    for count in [256, 2, 8, 1, 64] {
        drop(Vec::from_iter(
            (0..count).map(|_| filled(TOTAL_BYTES / count, 1)),
        ));
    }
    let growth = resident_bytes().saturating_sub(before);
    assert!(
        growth < TOTAL_BYTES + TOTAL_BYTES / 10,
        "{growth} bytes are resident after {TOTAL_BYTES} were in use"
    );
}

fn live_tensors_never_overlap(values: RangeInclusive<u8>) {
    const SLOTS: u64 = 16;
    const MAX_BYTES: u64 = 2 << 20;
    let mut draws = 0_u64;
    let mut random_below = |end: u64| {
        draws += 1;
        BuildHasherDefault::<DefaultHasher>::new().hash_one(draws) % end
    };
    let mut live_tensors = Vec::from_iter((0..SLOTS).map(|_| (0, filled(1, 0))));
    for value in values.cycle().take(1_000) {
        let new = filled(1 + random_below(MAX_BYTES), value);
        assert!(new.data_ptr().addr().is_multiple_of(64));
        let (value, old) = std::mem::replace(
            &mut live_tensors[random_below(SLOTS) as usize],
            (value, new),
        );
        let (min, max) = (old.min().int64_value(&[]), old.max().int64_value(&[]));
        assert_eq!([min, max], [i64::from(value); 2]);
    }
}

/// The second field of `proc_pid_statm(5)`.
fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("this is Linux");
    let pages = statm
        .split(' ')
        .nth(1)
        .and_then(|field| field.parse::<u64>().ok());
    PAGE_BYTES * pages.expect("the second field is a number")
}

/// Pages that this thread touched for the first time: `minflt` of `proc_pid_stat(5)`.
fn page_faults() -> u64 {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("this is Linux");
    let after_name = stat
        .rsplit(')')
        .next()
        .expect("rsplit gives one part at least");
    let field = after_name.split_whitespace().nth(7);
    field
        .and_then(|field| field.parse().ok())
        .expect("the tenth field is a number")
}
