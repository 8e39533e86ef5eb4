use tch::{Device, Kind, Tensor};

use super::Value::{Bool, Device as There, Float, Integer, List, None, Ref, Text};
use super::*;

fn vector(values: &[f32]) -> Tensor {
    Tensor::from_slice(values)
}

fn values_of(tensor: &Tensor) -> Vec<f32> {
    Vec::<f32>::try_from(tensor.to_kind(Kind::Float).flatten(0, -1)).unwrap()
}

/// Made with `images` in place 0 and `weight` in place 1.
fn program(weight: &Tensor, calls: &[(&str, Vec<Value>)]) -> Program {
    let mut program = Program::new(2).unwrap();
    program.hold(1, weight, false).unwrap();
    for (name, values) in calls {
        program.call(name, values, &[]).unwrap();
    }
    program
}

#[test]
fn calls_are_seen_by_autograd_and_can_be_made_in_parts() {
    let weight = vector(&[2.0, 3.0]).set_requires_grad(true);
    let calls = [
        ("aten::mul.Tensor", vec![Ref(0), Ref(1)]),
        ("aten::add.Tensor", vec![Ref(2), Integer(1), Float(0.5)]),
        ("aten::stack", vec![List(vec![Ref(3), Ref(3)]), Integer(0)]),
    ];
    let program = program(&weight, &calls);
    let images = vector(&[10.0, 20.0]);
    let whole = program.run(0..3, [(0, &images)], 4).unwrap();
    assert_eq!(values_of(&whole), [20.5, 60.5, 20.5, 60.5]);
    whole.sum(Kind::Float).backward();
    assert_eq!(values_of(&weight.grad()), [20.0, 40.0]);

    let half = program.run(0..1, [(0, &images)], 2).unwrap();
    let rest = program.run(1..3, [(2, &half)], 4).unwrap();
    assert!(rest.equal(&whole));
}

#[test]
fn tensors_are_made_where_the_images_are_after_these_are_gone() {
    let mut program = Program::new(1).unwrap();
    program.call("aten::neg", &[Ref(0)], &[0]).unwrap();
    let values = [Integer(2), None, None, There, None];
    program.call("aten::arange", &values, &[]).unwrap();
    let sum = [Ref(1), Ref(2), Integer(1)];
    program.call("aten::add.Tensor", &sum, &[1, 2]).unwrap();
    let found = program.run(0..3, [(0, &vector(&[5.0, 5.0]))], 3).unwrap();
    assert_eq!(values_of(&found), [-5.0, -4.0]);
}

#[test]
fn sizes_are_computed_with_the_rules_of_python() {
    let calls = [
        ("aten::sym_size.int", vec![Ref(0), Integer(0)]),
        ("number::mul", vec![Ref(2), Integer(-7)]),
        ("number::floordiv", vec![Ref(3), Integer(4)]),
        ("number::mod", vec![Ref(3), Integer(4)]),
        ("number::truediv", vec![Ref(3), Integer(4)]),
        (
            "aten::full",
            vec![
                List(vec![Ref(2)]),
                Ref(4),
                Integer(6),
                None,
                There,
                Bool(false),
            ],
        ),
        ("aten::add.Scalar", vec![Ref(7), Ref(5), Integer(100)]),
        ("aten::add.Scalar", vec![Ref(8), Ref(6), Integer(1000)]),
    ];
    let program = program(&vector(&[]), &calls);
    // -21 // 4 = -6, -21 % 4 = 3, -21 / 4 = -5.25
    let found = program.run(0..8, [(0, &vector(&[0.0; 3]))], 9).unwrap();
    assert_eq!(values_of(&found), [-4956.0; 3]);
}

#[test]
fn gradients_are_off_where_the_network_turned_them_off_and_on_again_after_an_error() {
    let weight = vector(&[1.0]).set_requires_grad(true);
    let calls = [
        ("grad::enable", vec![Bool(false)]),
        ("aten::mul.Tensor", vec![Ref(1), Ref(0)]),
        ("aten::view", vec![Ref(3), List(vec![Integer(7)])]),
    ];
    let mut program = program(&weight, &calls);
    let images = vector(&[5.0]);
    assert!(
        !program
            .run(0..2, [(0, &images)], 3)
            .unwrap()
            .requires_grad()
    );
    let error = program
        .run(0..3, [(0, &images)], 4)
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("aten::view: shape '[7]' is invalid"),
        "{error}"
    );
    assert!((&weight * 2.0).requires_grad(), "on again");
    program.call("grad::enable", &[Bool(true)], &[]).unwrap();
    program
        .call("aten::mul.Tensor", &[Ref(1), Ref(0)], &[])
        .unwrap();
    let evaluated = tch::no_grad(|| program.run(3..5, [(0, &images)], 6).unwrap());
    assert!(!evaluated.requires_grad(), "not within an evaluation");
}

#[test]
fn random_draws_are_told() {
    let drop = vec![Ref(0), Float(0.5), Bool(true)];
    assert!(program(&vector(&[]), &[("aten::dropout", drop)]).draws());
    let gelu = vec![Ref(0), Text("tanh".to_owned())];
    assert!(!program(&vector(&[]), &[("aten::gelu", gelu)]).draws());
}

#[test]
fn calls_that_do_not_fit_an_operator_are_refused_by_its_name() {
    let mut program = Program::new(1).unwrap();
    let refused = [
        ("aten::no_such_thing", vec![], "no such operator"),
        ("aten::relu", vec![], "takes more values"),
        ("autocast::enable", vec![Ref(0)], "takes true or false"),
        ("aten::relu", vec![Ref(0), Ref(0)], "takes fewer values"),
        ("aten::relu", vec![Ref(1)], "made later"),
        ("aten::relu", vec![List(vec![Ref(0)])], ""),
    ];
    for (name, values, reason) in refused {
        let added = program.call(name, &values, &[]);
        let ran = added.and_then(|()| {
            let images = Tensor::zeros([1], (Kind::Float, Device::Cpu));
            program.run(0..1, [(0, &images)], 1).map(drop)
        });
        let message = ran.unwrap_err().to_string();
        assert!(
            message.contains(name) && message.contains(reason),
            "{message}"
        );
    }
}
