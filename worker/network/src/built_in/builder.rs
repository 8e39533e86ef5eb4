//! Records layers as ATen calls, with the tensor names, initialisation and defaults of `torch.nn`.

use super::recorder::{Recorder, list};
use crate::description::{Computation, TensorRole, Value};

/// The defaults of `torch.nn.BatchNorm2d`.
const MOMENTUM: f64 = 0.1;
const EPSILON: f64 = 1e-5;
/// Standard deviation for weights small enough to keep a layer's outputs near its bias.
const SMALL_WEIGHT_STD: f64 = 0.01;

/// How a tensor is initialised.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Init {
    /// The same value everywhere.
    Constant(f64),
    /// Uniform between minus and plus this bound.
    Uniform(f64),
    /// Normal around 0, with this standard deviation.
    Normal(f64),
}

/// Describes a parameter, buffer or step counter to be allocated.
#[derive(Clone, Debug, PartialEq)]
pub struct TensorSpec {
    pub name: String,
    pub role: TensorRole,
    pub shape: Vec<usize>,
    pub init: Init,
}

/// The initialisation of convolutions.
#[derive(Clone, Copy)]
pub(super) enum ConvInit {
    /// The default of `torch.nn.Conv2d`: uniform within 1 / sqrt(fan in).
    KaimingUniform,
    /// `kaiming_normal_(mode="fan_out", nonlinearity="relu")`.
    KaimingNormal,
}

/// A tensor of the forward pass.
#[derive(Clone, Copy)]
pub(super) struct Activation {
    /// Node index in [`Builder::graph`].
    node: usize,
    /// Channels, height and width of one sample. A feature vector is `[features, 1, 1]`.
    pub(super) shape: [usize; 3],
}

/// Builds the graph of one forward pass. Layers infer their input size from their input activation.
pub(super) struct Builder {
    pub(super) conv_init: ConvInit,
    /// While set, new layers run in evaluation mode and their weights are buffers, so they are not
    /// trained.
    pub(super) is_frozen: bool,
    is_training: bool,
    graph: Recorder,
    tensors: Vec<TensorSpec>,
}

impl Builder {
    /// Returns an empty builder and the activation for the input images.
    pub(super) fn new(shape: [usize; 3], is_training: bool) -> (Self, Activation) {
        let builder = Self {
            conv_init: ConvInit::KaimingUniform,
            is_frozen: false,
            is_training,
            graph: Recorder::default(),
            tensors: Vec::new(),
        };
        let node = builder.graph.input(None).node;
        (builder, Activation { node, shape })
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
        let weight = self.add_tensor(name, "weight", TensorRole::Parameter, &shape, init);
        // After the input come weight, bias, stride, padding, dilation and groups.
        let mut values = vec![weight, Value::None];
        values.extend([pair(stride), pair(padding), pair(1), Value::Integer(1)]);
        let [_, height, width] = x.output_shape(kernel, stride, padding);
        self.call("aten::conv2d", x, values, [channels, height, width])
    }

    /// `nn.BatchNorm2d(_)`.
    pub(super) fn batch_norm(&mut self, name: &str, x: Activation) -> Activation {
        let tensors = [
            ("weight", TensorRole::Parameter, 1.0),
            ("bias", TensorRole::Parameter, 0.0),
            ("running_mean", TensorRole::Buffer, 0.0),
            ("running_var", TensorRole::Buffer, 1.0),
        ];
        let mut values = Vec::from(tensors.map(|(tensor, role, value)| {
            self.add_tensor(name, tensor, role, &x.shape[..1], Init::Constant(value))
        }));
        self.tensors.push(TensorSpec {
            name: format!("{name}.num_batches_tracked"),
            role: TensorRole::Counter,
            shape: Vec::new(),
            init: Init::Constant(0.0),
        });
        let use_cudnn = Value::Bool(false);
        // The `training` argument.
        values.push(Value::Bool(self.is_training && !self.is_frozen));
        values.extend([Value::Float(MOMENTUM), Value::Float(EPSILON), use_cudnn]);
        self.call("aten::batch_norm", x, values, x.shape)
    }

    /// A convolution `conv`, a BatchNorm `bn` and a ReLU.
    pub(super) fn conv_norm_relu(
        &mut self,
        name: &str,
        x: Activation,
        channels: usize,
        kernel: usize,
    ) -> Activation {
        let x = self.conv2d(&format!("{name}.conv"), x, channels, kernel, 1);
        let x = self.batch_norm(&format!("{name}.bn"), x);
        self.relu(x)
    }

    /// `nn.Conv2d(_, channels, 1)`, whose outputs start near `bias`.
    pub(super) fn projection(
        &mut self,
        name: &str,
        x: Activation,
        channels: usize,
        bias: f64,
    ) -> Activation {
        let ([inputs, height, width], role) = (x.shape, TensorRole::Parameter);
        let (shape, init) = ([channels, inputs, 1, 1], Init::Normal(SMALL_WEIGHT_STD));
        let weight = self.add_tensor(name, "weight", role, &shape, init);
        let bias = self.add_tensor(name, "bias", role, &[channels], Init::Constant(bias));
        let values = vec![weight, bias, pair(1), pair(0), pair(1), Value::Integer(1)];
        self.call("aten::conv2d", x, values, [channels, height, width])
    }

    /// `F.interpolate(x, like.shape[2:], mode="bilinear")`.
    pub(super) fn upsample(&mut self, x: Activation, like: Activation) -> Activation {
        let [_, height, width] = like.shape;
        let size = list([height as i64, width as i64]);
        // After the input come the output size, `align_corners` and the scale factors.
        let values = vec![size, Value::Bool(false), Value::None];
        self.call(
            "aten::upsample_bilinear2d.vec",
            x,
            values,
            [x.shape[0], height, width],
        )
    }

    /// `torch.cat([x, other], 1)`.
    pub(super) fn concatenate(&mut self, x: Activation, other: Activation) -> Activation {
        let node = self.graph.cat([x.node, other.node].map(Value::Ref), 1).node;
        let [channels, height, width] = x.shape;
        let shape = [channels + other.shape[0], height, width];
        Activation { node, shape }
    }

    /// `torch.cat([x.flatten(2) for x in maps], 2)`.
    pub(super) fn concatenate_pixels(&mut self, maps: &[Activation]) -> Activation {
        let rows = maps
            .iter()
            .map(|x| self.graph.var(x.node).flatten(2).into());
        let node = self.graph.cat(rows, 2).node;
        let pixels = maps.iter().map(|x| x.shape[1] * x.shape[2]).sum();
        let shape = [maps[0].shape[0], pixels, 1];
        Activation { node, shape }
    }

    /// `nn.Linear(_, features)`.
    pub(super) fn linear(&mut self, name: &str, x: Activation, features: usize) -> Activation {
        let (inputs, role) = (x.shape[0], TensorRole::Parameter);
        let weight = self.add_tensor(name, "weight", role, &[features, inputs], uniform(inputs));
        let bias = self.add_tensor(name, "bias", role, &[features], uniform(inputs));
        self.call("aten::linear", x, vec![weight, bias], [features, 1, 1])
    }

    /// `F.relu(x, inplace=True)`.
    pub(super) fn relu(&mut self, x: Activation) -> Activation {
        self.call("aten::relu_", x, Vec::new(), x.shape)
    }

    /// `x += other`.
    pub(super) fn add(&mut self, x: Activation, other: Activation) -> Activation {
        let values = vec![Value::Ref(other.node), Value::Integer(1)];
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
        // After the input come kernel, stride, padding, dilation and `ceil_mode`.
        let mut values = Vec::from([kernel, stride, padding, 1].map(pair));
        values.push(Value::Bool(false));
        let shape = x.output_shape(kernel, stride, padding);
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
    pub(super) fn finish(self, output: Activation) -> (Computation, Vec<TensorSpec>) {
        (self.graph.finish(output.node), self.tensors)
    }

    fn add_tensor(
        &mut self,
        layer: &str,
        name: &str,
        role: TensorRole,
        shape: &[usize],
        init: Init,
    ) -> Value {
        let (name, shape) = (format!("{layer}.{name}"), shape.to_vec());
        let role = if self.is_frozen {
            TensorRole::Buffer
        } else {
            role
        };
        let input = self.graph.input(Some(name.clone())).into();
        self.tensors.push(TensorSpec {
            name,
            role,
            shape,
            init,
        });
        input
    }

    /// Records `operator` with the arguments `x` and then `values`. `shape` is that of the result.
    fn call(
        &mut self,
        operator: &str,
        x: Activation,
        mut values: Vec<Value>,
        shape: [usize; 3],
    ) -> Activation {
        values.insert(0, Value::Ref(x.node));
        let node = self.graph.call(operator, values).node;
        Activation { node, shape }
    }
}

impl Activation {
    /// The output shape of a convolution or pooling with a square kernel.
    fn output_shape(self, kernel: usize, stride: usize, padding: usize) -> [usize; 3] {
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
