//! Records tensor expressions as ATen calls. Methods are named and behave as PyTorch's.

use std::cell::RefCell;
use std::ops::{Add, Div, Mul, Sub};

use crate::description::{Call, Computation, Value};

/// `c10::ScalarType`.
const INT64: i64 = 4;
const FLOAT32: i64 = 6;
/// `at::Reduction::None`.
const NO_REDUCTION: i64 = 0;

enum Node {
    Input(Option<String>),
    Call(Call),
}

/// One computation, while it is written.
#[derive(Default)]
pub(super) struct Recorder(RefCell<Vec<Node>>);

/// What an input or a call holds.
#[derive(Clone, Copy)]
pub(super) struct Var<'r> {
    recorder: &'r Recorder,
    pub(super) node: usize,
}

impl Recorder {
    /// A tensor of the network by its name, or else the next argument of the computation.
    pub(super) fn input(&self, name: Option<String>) -> Var<'_> {
        self.push(Node::Input(name))
    }

    /// `values` are all arguments in the operator's schema, also those with defaults.
    pub(super) fn call(&self, operator: &str, values: Vec<Value>) -> Var<'_> {
        let operator = operator.to_owned();
        self.push(Node::Call(Call { operator, values }))
    }

    /// In float32.
    pub(super) fn arange(&self, end: impl Into<Value>) -> Var<'_> {
        let (end, none) = (end.into(), Value::None);
        let values = vec![end, FLOAT32.into(), none.clone(), Value::Device, none];
        self.call("aten::arange", values)
    }

    pub(super) fn cat(&self, parts: impl IntoIterator<Item = Value>, dim: i64) -> Var<'_> {
        let parts = Value::List(parts.into_iter().collect());
        self.call("aten::cat", vec![parts, dim.into()])
    }

    pub(super) fn stack<const N: usize>(&self, parts: [Var<'_>; N], dim: i64) -> Var<'_> {
        self.call("aten::stack", vec![list(parts), dim.into()])
    }

    /// The computation whose result is the node `output`.
    pub(super) fn finish(&self, output: usize) -> Computation {
        let nodes = self.0.take();
        // A computation numbers all inputs before the first call.
        let is_input = |node: &&Node| matches!(node, Node::Input(_));
        let first_call = nodes.iter().filter(is_input).count();
        let (mut inputs, mut calls, mut places) = (Vec::new(), Vec::new(), Vec::new());
        for node in nodes {
            match node {
                Node::Input(name) => {
                    places.push(inputs.len());
                    inputs.push(name);
                }
                Node::Call(mut call) => {
                    renumber(&mut call.values, &places);
                    places.push(first_call + calls.len());
                    calls.push(call);
                }
            }
        }
        Computation {
            inputs,
            calls,
            output: places[output],
        }
    }

    fn push(&self, node: Node) -> Var<'_> {
        let mut nodes = self.0.borrow_mut();
        nodes.push(node);
        self.var(nodes.len() - 1)
    }

    pub(super) fn var(&self, node: usize) -> Var<'_> {
        Var {
            recorder: self,
            node,
        }
    }
}

fn renumber(values: &mut [Value], places: &[usize]) {
    for value in values {
        if let Value::Place(node) = value {
            *node = places[*node];
        } else if let Value::List(items) = value {
            renumber(items, places);
        }
    }
}

pub(super) fn list<T: Into<Value>>(items: impl IntoIterator<Item = T>) -> Value {
    Value::List(items.into_iter().map(Into::into).collect())
}

impl Var<'_> {
    /// An ATen operator that takes this tensor first.
    fn then<const N: usize>(self, operator: &str, others: [Value; N]) -> Self {
        let values = [self.into()].into_iter().chain(others).collect();
        self.recorder.call(&format!("aten::{operator}"), values)
    }

    pub(super) fn abs(self) -> Self {
        self.then("abs", [])
    }

    pub(super) fn exp(self) -> Self {
        self.then("exp", [])
    }

    pub(super) fn sigmoid(self) -> Self {
        self.then("sigmoid", [])
    }

    pub(super) fn sqrt(self) -> Self {
        self.then("sqrt", [])
    }

    pub(super) fn reciprocal(self) -> Self {
        self.then("reciprocal", [])
    }

    pub(super) fn square(self) -> Self {
        self.then("square", [])
    }

    pub(super) fn detach(self) -> Self {
        self.then("detach", [])
    }

    pub(super) fn long(self) -> Self {
        self.cast(INT64)
    }

    pub(super) fn float(self) -> Self {
        self.cast(FLOAT32)
    }

    fn cast(self, dtype: i64) -> Self {
        let (blocks, copies) = (Value::Bool(false), Value::Bool(false));
        self.then("to.dtype", [dtype.into(), blocks, copies, Value::None])
    }

    /// `1 - self`.
    pub(super) fn complement(self) -> Self {
        self.then("rsub.Scalar", [1.0.into(), 1_i64.into()])
    }

    pub(super) fn clamp_min(self, min: f64) -> Self {
        self.then("clamp_min", [min.into()])
    }

    pub(super) fn clamp_max(self, max: f64) -> Self {
        self.then("clamp_max", [max.into()])
    }

    pub(super) fn minimum(self, other: Self) -> Self {
        self.then("minimum", [other.into()])
    }

    pub(super) fn maximum(self, other: Self) -> Self {
        self.then("maximum", [other.into()])
    }

    /// 1 or 0 in float32, as are the results of the other comparisons.
    pub(super) fn eq(self, other: Self) -> Self {
        self.then("eq.Tensor", [other.into()]).float()
    }

    pub(super) fn ge(self, other: impl Into<Value>) -> Self {
        self.then("ge.Tensor", [other.into()]).float()
    }

    pub(super) fn gt(self, other: impl Into<Value>) -> Self {
        self.then("gt.Tensor", [other.into()]).float()
    }

    /// Of all values.
    pub(super) fn total(self) -> Self {
        self.then("sum", [Value::None])
    }

    /// Keeps the dimensions, as do all reductions over some.
    pub(super) fn sum<const N: usize>(self, dims: [i64; N]) -> Self {
        self.then(
            "sum.dim_IntList",
            [list(dims), Value::Bool(true), Value::None],
        )
    }

    pub(super) fn amax(self, dim: i64) -> Self {
        self.then("amax", [list([dim]), Value::Bool(true)])
    }

    /// Of equal values the first.
    pub(super) fn argmax(self, dim: i64) -> Self {
        self.then("argmax", [dim.into(), Value::Bool(true)])
    }

    /// The `k`-th largest value along the last dimension.
    pub(super) fn kth_largest(self, k: i64) -> Self {
        let (largest, sorted) = (Value::Bool(true), Value::Bool(true));
        let both = self.then("topk", [k.into(), (-1_i64).into(), largest, sorted]);
        let values = vec![both.into(), 0_i64.into()];
        let values = self.recorder.call("number::getitem", values);
        values.narrow(-1, k - 1, 1)
    }

    pub(super) fn log_softmax(self, dim: i64) -> Self {
        self.then("log_softmax.int", [dim.into(), Value::None])
    }

    /// Of each logit.
    pub(super) fn binary_cross_entropy(self, target: Self) -> Self {
        let values = [target.into(), Value::None, Value::None, NO_REDUCTION.into()];
        self.then("binary_cross_entropy_with_logits", values)
    }

    /// A number, not a tensor.
    pub(super) fn size(self, dim: i64) -> Self {
        self.then("sym_size.int", [dim.into()])
    }

    pub(super) fn narrow(self, dim: i64, start: i64, length: i64) -> Self {
        self.then("narrow", [dim.into(), start.into(), length.into()])
    }

    pub(super) fn unsqueeze(self, dim: i64) -> Self {
        self.then("unsqueeze", [dim.into()])
    }

    pub(super) fn transpose(self, one: i64, other: i64) -> Self {
        self.then("transpose.int", [one.into(), other.into()])
    }

    pub(super) fn contiguous(self) -> Self {
        self.then("contiguous", [0_i64.into()])
    }

    pub(super) fn flatten(self, start: i64) -> Self {
        self.then("flatten.using_ints", [start.into(), (-1_i64).into()])
    }

    pub(super) fn view<const N: usize>(self, shape: [i64; N]) -> Self {
        self.then("view", [list(shape)])
    }

    pub(super) fn expand<const N: usize>(self, shape: [i64; N]) -> Self {
        self.then("expand", [list(shape), Value::Bool(false)])
    }

    pub(super) fn gather(self, dim: i64, index: Self) -> Self {
        self.then("gather", [dim.into(), index.into(), Value::Bool(false)])
    }
}

impl<T: Into<Value>> Add<T> for Var<'_> {
    type Output = Self;

    fn add(self, other: T) -> Self {
        self.then("add.Tensor", [other.into(), 1_i64.into()])
    }
}

impl<T: Into<Value>> Sub<T> for Var<'_> {
    type Output = Self;

    fn sub(self, other: T) -> Self {
        self.then("sub.Tensor", [other.into(), 1_i64.into()])
    }
}

impl<T: Into<Value>> Mul<T> for Var<'_> {
    type Output = Self;

    fn mul(self, other: T) -> Self {
        self.then("mul.Tensor", [other.into()])
    }
}

impl<T: Into<Value>> Div<T> for Var<'_> {
    type Output = Self;

    fn div(self, other: T) -> Self {
        self.then("div.Tensor", [other.into()])
    }
}

impl From<Var<'_>> for Value {
    fn from(var: Var<'_>) -> Self {
        Self::Place(var.node)
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Self {
        Self::Integer(number)
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        Self::Float(number)
    }
}
