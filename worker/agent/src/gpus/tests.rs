use super::*;

fn all() -> Vec<Gpu> {
    let gpu = |(index, uuid): (u32, &str)| Gpu {
        index: Some(index),
        uuid: Ok(uuid.to_owned()),
    };
    [(0, "GPU-aa11"), (1, "GPU-bb22"), (2, "GPU-bc33")]
        .map(gpu)
        .to_vec()
}

fn shown(lent: &Option<LentGpu>) -> String {
    lent.as_ref().unwrap().environment()[0].1.clone()
}

#[test]
fn each_worker_has_a_gpu_of_its_own_until_it_ends() {
    let gpus = Gpus::of(vec![all().remove(2), all().remove(0)]);
    assert_eq!(gpus.count(), 2);
    let first = gpus.lend(SlotIndex(0), 1).unwrap();
    let second = gpus.lend(SlotIndex(1), 1).unwrap();
    assert_eq!([&first, &second].map(shown), ["GPU-bc33", "GPU-aa11"]);
    assert!(gpus.lend(SlotIndex(1), 1).is_err());
    drop(first);
    assert_eq!(shown(&gpus.lend(SlotIndex(0), 1).unwrap()), "GPU-bc33");
    assert!(Gpus::default().lend(SlotIndex(0), 1).unwrap().is_none());
}

#[test]
fn gpu_that_cannot_be_used_is_left_out_and_named_once_there_is_no_other() {
    let gpus = Gpus::of(all());
    let fault = |index, fault: Option<&str>| Device {
        index,
        fault: fault.map(str::to_owned),
        ..Device::default()
    };
    gpus.note_faults(&[fault(0, Some("it fell off the bus")), fault(1, None)]);
    let others = [0, 1].map(|slot| gpus.lend(SlotIndex(slot), 1).unwrap());
    assert_eq!(others.each_ref().map(shown), ["GPU-bb22", "GPU-bc33"]);
    let refused = gpus.lend(SlotIndex(2), 1).unwrap_err().to_string();
    assert!(refused.contains("GPU 0: it fell off the bus"), "{refused}");
    gpus.note_faults(&[fault(0, None)]);
    assert_eq!(shown(&gpus.lend(SlotIndex(2), 1).unwrap()), "GPU-aa11");
}

#[test]
fn gpu_that_the_driver_refuses_costs_its_own_slot_alone() {
    let mut all = all();
    all[1].uuid = Err("its power cable is loose".to_owned());
    let gpus = Gpus::of(all);
    assert_eq!(gpus.count(), 3);
    assert_eq!(gpus.unusable(), ["GPU 1: its power cable is loose"]);
    let lent = [1, 0].map(|slot| gpus.lend(SlotIndex(slot), 1).unwrap());
    assert_eq!(lent.each_ref().map(shown), ["GPU-aa11", "GPU-bc33"]);
    assert!(gpus.lend(SlotIndex(2), 1).is_err());
}

fn places(gpus: &Gpus) -> Vec<usize> {
    gpus.to_try().iter().map(|gpu| gpu.place).collect()
}

#[test]
fn gpu_on_which_a_worker_ended_is_tried_first_and_left_out_if_it_fails() {
    let gpus = Gpus::of(all());
    assert_eq!(places(&gpus), [0, 1, 2]);
    gpus.lend(SlotIndex(2), 1).unwrap().unwrap().suspect();
    let tried = gpus.to_try();
    assert_eq!(places(&gpus), [2, 0, 1]);
    let failed = vec![(tried[0].clone(), "CUDA finds no device".to_owned())];
    gpus.note_trials(Some(&tried[1]), failed);
    assert_eq!(gpus.unusable(), ["GPU 2: CUDA finds no device"]);
    assert_eq!(shown(&gpus.lend(SlotIndex(2), 1).unwrap()), "GPU-aa11");
    let again = gpus.to_try();
    assert_eq!(again[0].place, 2, "it may have been mended");
    gpus.note_trials(Some(&again[0]), Vec::new());
    assert!(gpus.unusable().is_empty());
}

#[test]
fn parts_of_a_gpu_are_hosts_of_their_own_to_nccl() {
    let gpus = Gpus::of(
        ["MIG-5f", "MIG-60"]
            .map(|uuid| Gpu {
                index: None,
                uuid: Ok(uuid.to_owned()),
            })
            .into(),
    );
    let hosts = [0, 1].map(|slot| {
        let lent = gpus.lend(SlotIndex(slot), 1).unwrap().unwrap();
        lent.environment().pop().unwrap()
    });
    let expected = ["MIG-5f", "MIG-60"].map(|uuid| (NCCL_HOST.to_owned(), uuid.to_owned()));
    assert_eq!(hosts, expected);
}

#[test]
fn worker_with_two_gpus_gets_both_or_none_and_both_are_tried_after_its_end() {
    let gpus = Gpus::of(all());
    let both = gpus.lend(SlotIndex(1), 2).unwrap().unwrap();
    assert_eq!(both.environment()[0].1, "GPU-bb22,GPU-aa11");
    let refused = gpus.lend(SlotIndex(2), 2).unwrap_err().to_string();
    assert!(
        refused.starts_with("no set of 2 of this node's 3"),
        "{refused}"
    );
    both.suspect();
    let tried = Vec::from_iter(gpus.to_try().iter().map(|gpu| gpu.is_partner));
    assert_eq!(tried, [true, true, false]);
}
