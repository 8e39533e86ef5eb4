// The argument of the BatchNorm kernels. `Norm` in norm.rs mirrors it, and documents its fields.

namespace convoy::norm {

enum class Activation : unsigned { NONE, RELU, SILU };

struct Norm {
  const void* x;
  const void* residual;
  void* out;
  unsigned char* mask;
  const void* out_gradient;
  void* x_gradient;
  void* residual_gradient;

  const float* weight;
  const float* bias;
  float* running_mean;
  float* running_var;
  float* mean;
  float* inverse_deviation;
  float* weight_gradient;
  float* bias_gradient;

  float* scratch;
  unsigned long long rows;
  unsigned channels;
  unsigned dtype;
  Activation activation;
  unsigned is_training;
  float momentum;
  float epsilon;
};

}  // namespace convoy::norm
