// BatchNorm with an addition and an activation, on a matrix with a row for each pixel. Each
// direction has three kernels: one sums stripes of rows, one adds up the stripes, and one writes
// the result. No sum uses atomics, so its order depends on the shape alone.

namespace convoy::norm {

// The channels of one thread.
constexpr unsigned LANES = 8;
// What a thread loads of each tensor before it uses the first value.
constexpr unsigned BYTES_IN_FLIGHT = 64;

// A block is `THREADS / columns` lines of `columns` threads. `tiles` blocks side by side make up a
// stripe, and the stripes take turns with the rows. norm.rs mirrors this.
struct Tiling {
  unsigned columns, tiles, stripes;
};

#define EACH_LANE _Pragma("unroll") for (unsigned lane = 0; lane < LANES; ++lane)

struct Floats {
  float lanes[LANES];
};

// LANES values as they lie in memory.
template <class T>
struct alignas(16) Vector {
  unsigned words[LANES * sizeof(T) / 4];
};

// Both round with ties to even. The stand-in has its own version of the first.
#ifdef __CUDA_ARCH__
__device__ inline unsigned pack(Half, float low, float high) {
  unsigned word;
  asm("{ .reg .f16 low, high; cvt.rn.f16.f32 low, %1; cvt.rn.f16.f32 high, %2; mov.b32 %0, {low, high}; }"
      : "=r"(word)
      : "f"(low), "f"(high));
  return word;
}
#endif

__device__ inline unsigned pack(BFloat, float low, float high) {
#if __CUDA_ARCH__ >= 800
  unsigned word;
  asm("cvt.rn.bf16x2.f32 %0, %1, %2;" : "=r"(word) : "f"(high), "f"(low));
  return word;
#else
  const auto round = [](float value) {
    const unsigned bits = __float_as_uint(value);
    const bool is_nan = value != value;
    return is_nan ? 0x7fffu : (bits + 0x7fffu + (bits >> 16 & 1)) >> 16;
  };
  return round(high) << 16 | round(low);
#endif
}

template <class T>
__device__ inline Floats widen_all(const Vector<T>& vector) {
  Floats floats;
  EACH_LANE {
    if constexpr (sizeof(T) == 4) {
      floats.lanes[lane] = __uint_as_float(vector.words[lane]);
    } else {
      floats.lanes[lane] = widen(T{static_cast<unsigned short>(vector.words[lane / 2] >> (lane % 2 * 16))});
    }
  }
  return floats;
}

template <class T>
__device__ inline Vector<T> load(const void* tensor, unsigned long long index) {
  return static_cast<const Vector<T>*>(tensor)[index];
}

template <class T>
__device__ inline void store(void* tensor, unsigned long long index, const Floats& floats) {
  Vector<T> vector;
  EACH_LANE {
    if constexpr (sizeof(T) == 4) {
      vector.words[lane] = __float_as_uint(floats.lanes[lane]);
    } else if (lane % 2 == 0) {
      vector.words[lane / 2] = pack(T{}, floats.lanes[lane], floats.lanes[lane + 1]);
    }
  }
  static_cast<Vector<T>*>(tensor)[index] = vector;
}

// Calls `body` with a value of the tensors' type. NVRTC compiles only the type that a job needs.
template <class Body>
__device__ inline void with_type(const Norm& norm, Body body) {
#ifdef ONLY_TYPE
  body(ONLY_TYPE{});
#else
  if (norm.dtype == BF16) return body(BFloat{});
  if (norm.dtype == F16) return body(Half{});
  body(float{});
#endif
}

// The channels and rows of this thread.
struct Share {
  unsigned lines, stripe;
  // The first of this block's vectors in a row, and this thread's.
  unsigned first_vector, vector;
  // Indexes of vectors in the tensor. A thread without work begins at the end.
  unsigned long long begin, step, end;

  __device__ Share(const Norm& norm, const Tiling& tiling) {
    const unsigned vectors = norm.channels / LANES;
    const unsigned line = threadIdx.x / tiling.columns;
    lines = THREADS / tiling.columns;
    stripe = blockIdx.x / tiling.tiles;
    first_vector = blockIdx.x % tiling.tiles * tiling.columns;
    vector = first_vector + threadIdx.x % tiling.columns;
    begin = static_cast<unsigned long long>(stripe * lines + line) * vectors + vector;
    step = static_cast<unsigned long long>(tiling.stripes * lines) * vectors;
    end = norm.rows * vectors;
    if (line >= lines || vector >= vectors) {
      vector = 0;
      begin = end;
    }
  }

  __device__ Floats own_channels(const float* per_channel) const {
    Floats floats;
    EACH_LANE floats.lanes[lane] = per_channel[vector * LANES + lane];
    return floats;
  }

  // Calls `use(index, read(index))` for each vector. It reads several before it uses the first.
  template <class T, class Read, class Use>
  __device__ void for_each(Read read, Use use) const {
    constexpr unsigned BATCH = BYTES_IN_FLIGHT / sizeof(Vector<T>);
    unsigned long long index = begin;
    for (; index + (BATCH - 1) * step < end; index += BATCH * step) {
      decltype(read(index)) values[BATCH];
#pragma unroll
      for (unsigned row = 0; row < BATCH; ++row) values[row] = read(index + row * step);
#pragma unroll
      for (unsigned row = 0; row < BATCH; ++row) use(index + row * step, values[row]);
    }
#pragma unroll 1
    for (; index < end; index += step) use(index, read(index));
  }
};

// Writes this block's two sums of each channel to `scratch[stripe][2][channels]`.
__device__ inline void store_sums(const Norm& norm, const Tiling& tiling, const Share& share, const Floats& first,
                                  const Floats& second) {
  __shared__ float sums[2][THREADS * LANES];
  EACH_LANE {
    sums[0][threadIdx.x * LANES + lane] = first.lanes[lane];
    sums[1][threadIdx.x * LANES + lane] = second.lanes[lane];
  }
  __syncthreads();
  const unsigned width = tiling.columns * LANES;
  const unsigned channel = share.first_vector * LANES + threadIdx.x;
  if (threadIdx.x >= width || channel >= norm.channels) return;
  for (unsigned which = 0; which < 2; ++which) {
    float sum = 0;
    for (unsigned line = 0; line < share.lines; ++line) sum += sums[which][line * width + threadIdx.x];
    norm.scratch[(2ull * share.stripe + which) * norm.channels + channel] = sum;
  }
}

// Adds up the stripes of this block's LANES channels. Its first LANES threads get the totals.
__device__ inline void add_stripes(const Norm& norm, const Tiling& tiling, double (&totals)[2]) {
  constexpr unsigned LINES = THREADS / LANES;
  __shared__ double sums[2][THREADS];
  const float* const stripes = norm.scratch + blockIdx.x * LANES + threadIdx.x % LANES;
  totals[0] = totals[1] = 0;
#pragma unroll 8
  for (unsigned stripe = threadIdx.x / LANES; stripe < tiling.stripes; stripe += LINES) {
    totals[0] += stripes[2ull * stripe * norm.channels];
    totals[1] += stripes[(2ull * stripe + 1) * norm.channels];
  }
  sums[0][threadIdx.x] = totals[0];
  sums[1][threadIdx.x] = totals[1];
  __syncthreads();
  if (threadIdx.x >= LANES) return;
  for (unsigned line = 1; line < LINES; ++line) {
    totals[0] += sums[0][line * LANES + threadIdx.x];
    totals[1] += sums[1][line * LANES + threadIdx.x];
  }
}

// The normalised values are `(x - mean) * scale + bias`.
struct Affine {
  Floats mean, scale, bias;

  __device__ Affine(const Norm& norm, const Share& share)
      : mean(share.own_channels(norm.mean)), scale(share.own_channels(norm.weight)), bias(share.own_channels(norm.bias)) {
    const Floats inverse = share.own_channels(norm.inverse_deviation);
    EACH_LANE scale.lanes[lane] *= inverse.lanes[lane];
  }

  __device__ Floats centre(Floats x) const {
    EACH_LANE x.lanes[lane] -= mean.lanes[lane];
    return x;
  }

  __device__ Floats normalise(Floats centred) const {
    EACH_LANE centred.lanes[lane] = centred.lanes[lane] * scale.lanes[lane] + bias.lanes[lane];
    return centred;
  }
};

__device__ inline float sigmoid(float value) { return __fdividef(1, 1 + expf(-value)); }

// Sums the values and their squares, relative to the first row so that the variance doesn't cancel.
extern "C" __global__ void __launch_bounds__(THREADS) norm_sums(const __grid_constant__ Norm norm, Tiling tiling) {
  const Share share(norm, tiling);
  Floats sum = {}, squares = {};
  with_type(norm, [&](auto type) {
    using T = decltype(type);
    const Floats origin = widen_all(load<T>(norm.x, share.vector));
    const auto read = [&](unsigned long long index) { return load<T>(norm.x, index); };
    share.for_each<T>(read, [&](unsigned long long, const Vector<T>& vector) {
      const Floats x = widen_all(vector);
      EACH_LANE {
        const float distance = x.lanes[lane] - origin.lanes[lane];
        sum.lanes[lane] += distance;
        squares.lanes[lane] += distance * distance;
      }
    });
  });
  store_sums(norm, tiling, share, sum, squares);
}

// Sets the mean and the inverse deviation. In training it also moves the running statistics.
extern "C" __global__ void __launch_bounds__(THREADS) norm_totals(const __grid_constant__ Norm norm, Tiling tiling) {
  double totals[2];
  if (norm.is_training) add_stripes(norm, tiling, totals);
  if (threadIdx.x >= LANES) return;
  const unsigned channel = blockIdx.x * LANES + threadIdx.x;
  double mean = norm.running_mean[channel];
  double variance = norm.running_var[channel];
  if (norm.is_training) {
    float origin;
    with_type(norm, [&](auto type) { origin = widen(static_cast<const decltype(type)*>(norm.x)[channel]); });
    const double rows = norm.rows, momentum = norm.momentum;
    const double offset = totals[0] / rows;
    double own_variance = totals[1] / rows - offset * offset;
    // Not `fmax`, which would hide a NaN.
    if (own_variance < 0) own_variance = 0;
    norm.running_mean[channel] = (1 - momentum) * mean + momentum * (origin + offset);
    norm.running_var[channel] = (1 - momentum) * variance + momentum * own_variance * rows / (rows - 1);
    mean = origin + offset;
    variance = own_variance;
  }
  norm.mean[channel] = mean;
  norm.inverse_deviation[channel] = 1 / sqrt(variance + norm.epsilon);
}

// Applies ReLU, and returns a bit for each value that it let through. As in libtorch, NaN passes.
__device__ inline unsigned rectify(Floats& values) {
  unsigned passed = 0;
  EACH_LANE {
    if (values.lanes[lane] <= 0) {
      values.lanes[lane] = 0;
    } else {
      passed |= 1u << lane;
    }
  }
  return passed;
}

extern "C" __global__ void __launch_bounds__(THREADS, 2) norm_apply(const __grid_constant__ Norm norm, Tiling tiling) {
  const Share share(norm, tiling);
  const Affine affine(norm, share);
  with_type(norm, [&](auto type) {
    using T = decltype(type);
    struct Inputs {
      Vector<T> x, residual;
    };
    const auto read = [&](unsigned long long index) {
      Inputs inputs{load<T>(norm.x, index), {}};
      if (norm.residual != nullptr) inputs.residual = load<T>(norm.residual, index);
      return inputs;
    };
    share.for_each<T>(read, [&](unsigned long long index, const Inputs& inputs) {
      Floats out = affine.normalise(affine.centre(widen_all(inputs.x)));
      if (norm.residual != nullptr) {
        const Floats residual = widen_all(inputs.residual);
        EACH_LANE out.lanes[lane] += residual.lanes[lane];
      }
      if (norm.activation == Activation::RELU) {
        norm.mask[index] = rectify(out);
      } else if (norm.activation == Activation::SILU) {
        EACH_LANE out.lanes[lane] *= sigmoid(out.lanes[lane]);
      }
      store<T>(norm.out, index, out);
    });
  });
}

// Calls `use(index, x - mean, dy)` for each vector, where dy is the gradient before the activation.
template <class T, class Use>
__device__ inline void for_each_gradient(const Norm& norm, const Share& share, const Affine& affine, Use use) {
  struct Inputs {
    Vector<T> x, gradient;
    unsigned passed;
  };
  const auto read = [&](unsigned long long index) {
    const unsigned passed = norm.activation == Activation::RELU ? norm.mask[index] : ~0u;
    return Inputs{load<T>(norm.x, index), load<T>(norm.out_gradient, index), passed};
  };
  share.for_each<T>(read, [&](unsigned long long index, const Inputs& inputs) {
    const Floats centred = affine.centre(widen_all(inputs.x));
    Floats dy = widen_all(inputs.gradient);
    EACH_LANE dy.lanes[lane] = (inputs.passed >> lane & 1) != 0 ? dy.lanes[lane] : 0;
    if (norm.activation == Activation::SILU) {
      const Floats values = affine.normalise(centred);
      EACH_LANE {
        const float gate = sigmoid(values.lanes[lane]);
        dy.lanes[lane] *= gate * (1 + values.lanes[lane] * (1 - gate));
      }
    }
    use(index, centred, dy);
  });
}

// Sums dy and dy * (x - mean).
extern "C" __global__ void __launch_bounds__(THREADS, 2)
    norm_gradient_sums(const __grid_constant__ Norm norm, Tiling tiling) {
  const Share share(norm, tiling);
  const Affine affine(norm, share);
  Floats sum = {}, products = {};
  const auto add = [&](unsigned long long, const Floats& centred, const Floats& dy) {
    EACH_LANE {
      sum.lanes[lane] += dy.lanes[lane];
      products.lanes[lane] += dy.lanes[lane] * centred.lanes[lane];
    }
  };
  with_type(norm, [&](auto type) { for_each_gradient<decltype(type)>(norm, share, affine, add); });
  store_sums(norm, tiling, share, sum, products);
}

// Sets the gradients of the weight and the bias.
extern "C" __global__ void __launch_bounds__(THREADS)
    norm_gradient_totals(const __grid_constant__ Norm norm, Tiling tiling) {
  double totals[2];
  add_stripes(norm, tiling, totals);
  if (threadIdx.x >= LANES) return;
  const unsigned channel = blockIdx.x * LANES + threadIdx.x;
  norm.bias_gradient[channel] = totals[0];
  norm.weight_gradient[channel] = totals[1] * norm.inverse_deviation[channel];
}

// dx = scale * (dy - mean(dy) - xhat * mean(dy * xhat)), where xhat = (x - mean) / deviation. The
// two means are left out if the statistics are not those of the batch.
extern "C" __global__ void __launch_bounds__(THREADS, 2)
    norm_gradient_apply(const __grid_constant__ Norm norm, Tiling tiling) {
  const Share share(norm, tiling);
  const Affine affine(norm, share);
  Floats offset = share.own_channels(norm.bias_gradient), slope = share.own_channels(norm.weight_gradient);
  const Floats inverse = share.own_channels(norm.inverse_deviation);
  const float row_weight = 1.0f / norm.rows;
  EACH_LANE {
    offset.lanes[lane] *= row_weight;
    slope.lanes[lane] *= row_weight * inverse.lanes[lane];
  }
  with_type(norm, [&](auto type) {
    using T = decltype(type);
    for_each_gradient<T>(norm, share, affine, [&](unsigned long long index, const Floats& centred, Floats dy) {
      if (norm.residual_gradient != nullptr) store<T>(norm.residual_gradient, index, dy);
      if (norm.is_training) {
        EACH_LANE dy.lanes[lane] -= offset.lanes[lane] + centred.lanes[lane] * slope.lanes[lane];
      }
      EACH_LANE dy.lanes[lane] *= affine.scale.lanes[lane];
      store<T>(norm.x_gradient, index, dy);
    });
  });
}

#undef EACH_LANE

}  // namespace convoy::norm
