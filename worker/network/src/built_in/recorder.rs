//! Records tensor expressions as a graph of ATen calls, for the built-in networks. Methods mirror
//! PyTorch's.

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

/// A computation graph under construction.
#[derive(Default)]
pub(super) struct Recorder(RefCell<Vec<Node>>);

/// A handle to an input or to the result of a call.
#[derive(Clone, Copy)]
pub(super) struct Var<'r> {
    recorder: &'r Recorder,
    pub(super) node: usize,
}

/// The loss of one data shard (a fixed part of a batch).
pub(super) struct Loss<'r> {
    /// The value to minimise, as a sum over the samples.
    pub(super) total: Var<'r>,
    /// Each sample's loss, which is used only for reporting.
    pub(super) by_sample: Var<'r>,
}

impl Recorder {
    /// Adds an input: the network's tensor `name` or, with `None`, the next runtime input.
    pub(super) fn input(&self, name: Option<String>) -> Var<'_> {
        self.push(Node::Input(name))
    }

    /// `values` must list every argument in the operator's schema, including those with defaults.
    pub(super) fn call(&self, operator: &str, values: Vec<Value>) -> Var<'_> {
        let operator = operator.to_owned();
        self.push(Node::Call(Call { operator, values }))
    }

    /// The result is float32.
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
        self.finish_with(output, None)
    }

    pub(super) fn finish_loss(&self, loss: &Loss<'_>) -> Computation {
        let by_sample = loss.by_sample.flatten(0);
        self.finish_with(loss.total.node, Some(by_sample.node))
    }

    fn finish_with(&self, output: usize, sample_losses: Option<usize>) -> Computation {
        let nodes = self.0.take();
        // Inputs and calls were recorded in any order, but a `Computation` numbers all inputs
        // before the first call, so renumber the nodes.
        let is_input = |node: &&Node| matches!(node, Node::Input(_));
        let first_call = nodes.iter().filter(is_input).count();
        let (mut inputs, mut calls, mut value_indexes) = (Vec::new(), Vec::new(), Vec::new());
        for node in nodes {
            match node {
                Node::Input(name) => {
                    value_indexes.push(inputs.len());
                    inputs.push(name);
                }
                Node::Call(mut call) => {
                    renumber(&mut call.values, &value_indexes);
                    value_indexes.push(first_call + calls.len());
                    calls.push(call);
                }
            }
        }
        Computation {
            inputs,
            calls,
            output: value_indexes[output],
            sample_losses: sample_losses.map(|node| value_indexes[node]),
            source_lines: Vec::new(),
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

fn renumber(values: &mut [Value], value_indexes: &[usize]) {
    for value in values {
        if let Value::Ref(node) = value {
            *node = value_indexes[*node];
        } else if let Value::List(items) = value {
            renumber(items, value_indexes);
        }
    }
}

pub(super) fn list<T: Into<Value>>(items: impl IntoIterator<Item = T>) -> Value {
    Value::List(items.into_iter().map(Into::into).collect())
}

impl Var<'_> {
    /// Calls an ATen operator with this tensor as the first argument.
    fn op<const N: usize>(self, operator: &str, args: [Value; N]) -> Self {
        let values = [self.into()].into_iter().chain(args).collect();
        self.recorder.call(&format!("aten::{operator}"), values)
    }

    pub(super) fn abs(self) -> Self {
        self.op("abs", [])
    }

    pub(super) fn exp(self) -> Self {
        self.op("exp", [])
    }

    pub(super) fn sigmoid(self) -> Self {
        self.op("sigmoid", [])
    }

    pub(super) fn sqrt(self) -> Self {
        self.op("sqrt", [])
    }

    pub(super) fn reciprocal(self) -> Self {
        self.op("reciprocal", [])
    }

    pub(super) fn square(self) -> Self {
        self.op("square", [])
    }

    pub(super) fn detach(self) -> Self {
        self.op("detach", [])
    }

    pub(super) fn long(self) -> Self {
        self.cast(INT64)
    }

    pub(super) fn float(self) -> Self {
        self.cast(FLOAT32)
    }

    fn cast(self, dtype: i64) -> Self {
        let (non_blocking, copy) = (Value::Bool(false), Value::Bool(false));
        self.op("to.dtype", [dtype.into(), non_blocking, copy, Value::None])
    }

    /// `1 - self`.
    pub(super) fn complement(self) -> Self {
        self.op("rsub.Scalar", [1.0.into(), 1_i64.into()])
    }

    pub(super) fn clamp_min(self, min: f64) -> Self {
        self.op("clamp_min", [min.into()])
    }

    pub(super) fn clamp_max(self, max: f64) -> Self {
        self.op("clamp_max", [max.into()])
    }

    pub(super) fn minimum(self, other: Self) -> Self {
        self.op("minimum", [other.into()])
    }

    pub(super) fn maximum(self, other: Self) -> Self {
        self.op("maximum", [other.into()])
    }

    /// Like all comparisons here, returns 1 or 0 as float32.
    pub(super) fn eq(self, other: Self) -> Self {
        self.op("eq.Tensor", [other.into()]).float()
    }

    pub(super) fn ge(self, other: impl Into<Value>) -> Self {
        self.op("ge.Tensor", [other.into()]).float()
    }

    pub(super) fn gt(self, other: impl Into<Value>) -> Self {
        self.op("gt.Tensor", [other.into()]).float()
    }

    pub(super) fn sum_all(self) -> Self {
        self.op("sum", [Value::None])
    }

    /// Like all reductions over given dimensions here, uses `keepdim=True`.
    pub(super) fn sum<const N: usize>(self, dims: [i64; N]) -> Self {
        self.op(
            "sum.dim_IntList",
            [list(dims), Value::Bool(true), Value::None],
        )
    }

    pub(super) fn amax(self, dim: i64) -> Self {
        self.op("amax", [list([dim]), Value::Bool(true)])
    }

    /// Ties go to the first index.
    pub(super) fn argmax(self, dim: i64) -> Self {
        self.op("argmax", [dim.into(), Value::Bool(true)])
    }

    /// The `k`-th largest value along the last dimension.
    pub(super) fn kth_largest(self, k: i64) -> Self {
        let (largest, sorted) = (Value::Bool(true), Value::Bool(true));
        let top_k = self.op("topk", [k.into(), (-1_i64).into(), largest, sorted]);
        let values = vec![top_k.into(), 0_i64.into()];
        let values = self.recorder.call("number::getitem", values);
        values.narrow(-1, k - 1, 1)
    }

    pub(super) fn log_softmax(self, dim: i64) -> Self {
        self.op("log_softmax.int", [dim.into(), Value::None])
    }

    /// Element-wise; `self` holds the logits.
    pub(super) fn binary_cross_entropy(self, target: Self) -> Self {
        let values = [target.into(), Value::None, Value::None, NO_REDUCTION.into()];
        self.op("binary_cross_entropy_with_logits", values)
    }

    /// The result is an integer, not a tensor.
    pub(super) fn size(self, dim: i64) -> Self {
        self.op("sym_size.int", [dim.into()])
    }

    pub(super) fn narrow(self, dim: i64, start: i64, length: i64) -> Self {
        self.op("narrow", [dim.into(), start.into(), length.into()])
    }

    pub(super) fn unsqueeze(self, dim: i64) -> Self {
        self.op("unsqueeze", [dim.into()])
    }

    pub(super) fn transpose(self, dim0: i64, dim1: i64) -> Self {
        self.op("transpose.int", [dim0.into(), dim1.into()])
    }

    pub(super) fn contiguous(self) -> Self {
        self.op("contiguous", [0_i64.into()])
    }

    pub(super) fn flatten(self, start: i64) -> Self {
        self.op("flatten.using_ints", [start.into(), (-1_i64).into()])
    }

    pub(super) fn view<const N: usize>(self, shape: [i64; N]) -> Self {
        self.op("view", [list(shape)])
    }

    pub(super) fn expand<const N: usize>(self, shape: [i64; N]) -> Self {
        self.op("expand", [list(shape), Value::Bool(false)])
    }

    pub(super) fn gather(self, dim: i64, index: Self) -> Self {
        self.op("gather", [dim.into(), index.into(), Value::Bool(false)])
    }
}

impl<T: Into<Value>> Add<T> for Var<'_> {
    type Output = Self;

    fn add(self, other: T) -> Self {
        self.op("add.Tensor", [other.into(), 1_i64.into()])
    }
}

impl<T: Into<Value>> Sub<T> for Var<'_> {
    type Output = Self;

    fn sub(self, other: T) -> Self {
        self.op("sub.Tensor", [other.into(), 1_i64.into()])
    }
}

impl<T: Into<Value>> Mul<T> for Var<'_> {
    type Output = Self;

    fn mul(self, other: T) -> Self {
        self.op("mul.Tensor", [other.into()])
    }
}

impl<T: Into<Value>> Div<T> for Var<'_> {
    type Output = Self;

    fn div(self, other: T) -> Self {
        self.op("div.Tensor", [other.into()])
    }
}

impl From<Var<'_>> for Value {
    fn from(var: Var<'_>) -> Self {
        Self::Ref(var.node)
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
