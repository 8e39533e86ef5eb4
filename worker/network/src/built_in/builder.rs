//! Records layers as ATen calls, with the tensor names, initialisation and defaults of `torch.nn`.

use crate::description::{Call, Computation, Role, Value};

/// The defaults of `torch.nn.BatchNorm2d`.
const MOMENTUM: f64 = 0.1;
const EPSILON: f64 = 1e-5;

/// How a tensor gets its first values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Init {
    /// The same value everywhere.
    Constant(f64),
    /// Uniform between minus and plus this bound.
    Uniform(f64),
    /// Normal around 0, with this standard deviation.
    Normal(f64),
}

/// A parameter, buffer or step counter that is yet to be made.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "the types say it")]
pub struct NewTensor {
    pub name: String,
    pub role: Role,
    pub shape: Vec<usize>,
    pub init: Init,
}

/// The initialisation of convolutions.
#[derive(Clone, Copy)]
pub(super) enum ConvInit {
    /// That of `torch.nn.Conv2d`: uniform within 1 / sqrt(fan in).
    KaimingUniform,
    /// `kaiming_normal_(mode="fan_out", nonlinearity="relu")`.
    KaimingNormal,
}

/// A tensor of the forward pass.
#[derive(Clone, Copy)]
pub(super) struct Activation {
    /// Its index in [`Builder::nodes`].
    node: usize,
    /// Channels, height and width of one sample; features count as channels of one pixel.
    pub(super) shape: [usize; 3],
}

enum Node {
    Input(Option<String>),
    Call(Call),
}

/// One forward pass. Layers infer their input size from the activation that they get.
pub(super) struct Builder {
    pub(super) conv_init: ConvInit,
    is_training: bool,
    nodes: Vec<Node>,
    tensors: Vec<NewTensor>,
}

impl Builder {
    /// An empty graph, and its images.
    pub(super) fn new(shape: [usize; 3], is_training: bool) -> (Self, Activation) {
        let builder = Self {
            conv_init: ConvInit::KaimingUniform,
            is_training,
            nodes: vec![Node::Input(None)],
            tensors: Vec::new(),
        };
        (builder, Activation { node: 0, shape })
    }

    /// `nn.Conv2d(_, channels, kernel, stride, padding=kernel // 2, bias=False)`.
    pub(super) fn conv2d(
        &mut self,
        name: &str,
        x: Activation,
        channels: usize,
        kernel: usize,
        stride: usize,
    ) -> Activation {
        let (inputs, padding) = (x.shape[0], kernel / 2);
        let init = match self.conv_init {
            ConvInit::KaimingUniform => uniform(inputs * kernel * kernel),
            ConvInit::KaimingNormal => {
                Init::Normal((2.0 / (channels * kernel * kernel) as f64).sqrt())
            }
        };
        let shape = [channels, inputs, kernel, kernel];
        let weight = self.tensor(name, "weight", Role::Parameter, &shape, init);
        let mut values = vec![weight, Value::None];
        values.extend([pair(stride), pair(padding), pair(1), Value::Integer(1)]);
        let [_, height, width] = x.windows(kernel, stride, padding);
        self.call("aten::conv2d", x, values, [channels, height, width])
    }

    /// `nn.BatchNorm2d(_)`.
    pub(super) fn batch_norm(&mut self, name: &str, x: Activation) -> Activation {
        let tensors = [
            ("weight", Role::Parameter, 1.0),
            ("bias", Role::Parameter, 0.0),
            ("running_mean", Role::Buffer, 0.0),
            ("running_var", Role::Buffer, 1.0),
        ];
        let mut values = Vec::from(tensors.map(|(tensor, role, value)| {
            self.tensor(name, tensor, role, &x.shape[..1], Init::Constant(value))
        }));
        self.tensors.push(NewTensor {
            name: format!("{name}.num_batches_tracked"),
            role: Role::Counter,
            shape: Vec::new(),
            init: Init::Constant(0.0),
        });
        let use_cudnn = Value::Bool(false);
        values.push(Value::Bool(self.is_training));
        values.extend([Value::Float(MOMENTUM), Value::Float(EPSILON), use_cudnn]);
        self.call("aten::batch_norm", x, values, x.shape)
    }

    /// `nn.Linear(_, features)`.
    pub(super) fn linear(&mut self, name: &str, x: Activation, features: usize) -> Activation {
        let (inputs, role) = (x.shape[0], Role::Parameter);
        let weight = self.tensor(name, "weight", role, &[features, inputs], uniform(inputs));
        let bias = self.tensor(name, "bias", role, &[features], uniform(inputs));
        self.call("aten::linear", x, vec![weight, bias], [features, 1, 1])
    }

    /// `F.relu(x, inplace=True)`.
    pub(super) fn relu(&mut self, x: Activation) -> Activation {
        self.call("aten::relu_", x, Vec::new(), x.shape)
    }

    /// `x += other`.
    pub(super) fn add(&mut self, x: Activation, other: Activation) -> Activation {
        let values = vec![Value::Place(other.node), Value::Integer(1)];
        self.call("aten::add_.Tensor", x, values, x.shape)
    }

    /// `F.max_pool2d(x, kernel, stride, padding)`.
    pub(super) fn max_pool2d(
        &mut self,
        x: Activation,
        kernel: usize,
        stride: usize,
        padding: usize,
    ) -> Activation {
        let mut values = Vec::from([kernel, stride, padding, 1].map(pair));
        values.push(Value::Bool(false));
        let shape = x.windows(kernel, stride, padding);
        self.call("aten::max_pool2d", x, values, shape)
    }

    /// `F.adaptive_avg_pool2d(x, 1)`.
    pub(super) fn global_avg_pool(&mut self, x: Activation) -> Activation {
        let shape = [x.shape[0], 1, 1];
        self.call("aten::adaptive_avg_pool2d", x, vec![pair(1)], shape)
    }

    /// `x.flatten(1)`.
    pub(super) fn flatten(&mut self, x: Activation) -> Activation {
        let values = vec![Value::Integer(1), Value::Integer(-1)];
        let shape = [x.shape.iter().product(), 1, 1];
        self.call("aten::flatten.using_ints", x, values, shape)
    }

    /// The graph that computes `output`, and its tensors in the order in which layers were called.
    pub(super) fn finish(self, output: Activation) -> (Computation, Vec<NewTensor>) {
        // A computation numbers all inputs before the first call.
        let is_input = |node: &&Node| matches!(node, Node::Input(_));
        let first_call = self.nodes.iter().filter(is_input).count();
        let (mut inputs, mut calls, mut places) = (Vec::new(), Vec::new(), Vec::new());
        for node in self.nodes {
            match node {
                Node::Input(name) => {
                    places.push(inputs.len());
                    inputs.push(name);
                }
                Node::Call(mut call) => {
                    for value in &mut call.values {
                        if let Value::Place(node) = value {
                            *node = places[*node];
                        }
                    }
                    places.push(first_call + calls.len());
                    calls.push(call);
                }
            }
        }
        let computation = Computation {
            inputs,
            calls,
            output: places[output.node],
        };
        (computation, self.tensors)
    }

    fn tensor(
        &mut self,
        layer: &str,
        name: &str,
        role: Role,
        shape: &[usize],
        init: Init,
    ) -> Value {
        let (name, shape) = (format!("{layer}.{name}"), shape.to_vec());
        self.nodes.push(Node::Input(Some(name.clone())));
        self.tensors.push(NewTensor {
            name,
            role,
            shape,
            init,
        });
        Value::Place(self.nodes.len() - 1)
    }

    fn call(
        &mut self,
        operator: &str,
        x: Activation,
        mut values: Vec<Value>,
        shape: [usize; 3],
    ) -> Activation {
        values.insert(0, Value::Place(x.node));
        let (node, operator) = (self.nodes.len(), operator.to_owned());
        self.nodes.push(Node::Call(Call { operator, values }));
        Activation { node, shape }
    }
}

impl Activation {
    /// The shape after a square window has slid over it.
    fn windows(self, kernel: usize, stride: usize, padding: usize) -> [usize; 3] {
        let [channels, height, width] = self.shape;
        let count = |side: usize| (side + 2 * padding + stride).saturating_sub(kernel) / stride;
        [channels, count(height), count(width)]
    }
}

fn uniform(fan_in: usize) -> Init {
    Init::Uniform(1.0 / (fan_in as f64).sqrt())
}

fn pair(number: usize) -> Value {
    Value::List(vec![Value::Integer(number as i64); 2])
}
