// The register-level building blocks of a matrix product, shared by the convolution kernels. See
// vectors.h for how kernel files are compiled.
#pragma once
#include "vectors.h"

namespace {

// A "panel" is the group of result columns that is accumulated in registers: two vectors wide.
constexpr size_t PANEL = 2 * LANES;
// How many rows of a panel are accumulated at once. AVX2 has 16 registers, of which the factors
// need three or four; AVX-512 has 32.
constexpr size_t MAX_ROWS = LANES == 16 ? 8 : 6;

// `ROWS` rows of a panel, to which outer products are added.
template <size_t ROWS>
struct Sums {
  static constexpr size_t COUNT = ROWS;
  Floats low[ROWS] = {}, high[ROWS] = {};

  // Adds `left(i)` times the panel's row at `right` to each row i.
  template <typename Left>
  INLINED void add(Left left, const float* right) {
    const Floats first = load(right), second = load(right + LANES);
    UNROLLED for (size_t i = 0; i < ROWS; ++i) {
      const float value = left(i);
      low[i] += value * first;
      high[i] += value * second;
    }
  }

  // Writes the rows `stride` values apart, or adds them to what is there.
  INLINED void write(float* to, size_t stride, bool adds) const {
    if (adds) {
      UNROLLED for (size_t i = 0; i < ROWS; ++i) {
        store(to + i * stride, load(to + i * stride) + low[i]);
        store(to + i * stride + LANES, load(to + i * stride + LANES) + high[i]);
      }
    } else {
      UNROLLED for (size_t i = 0; i < ROWS; ++i) {
        store(to + i * stride, low[i]);
        store(to + i * stride + LANES, high[i]);
      }
    }
  }
};

// Calls `body(Sums, first row)` for all rows from `row` on, in groups of MAX_ROWS and then one
// smaller group.
template <size_t ROWS = MAX_ROWS, typename Body>
INLINED void by_rows(size_t rows, Body body, size_t row = 0) {
  for (; row + ROWS <= rows; row += ROWS) body(Sums<ROWS>{}, row);
  if constexpr (ROWS > 1) {
    if (row < rows) by_rows<ROWS - 1>(rows, body, row);
  }
}

// Transposes a LANES by LANES matrix recursively: swaps the two off-diagonal `SIDE` by `SIDE`
// blocks of each block of twice that size, then repeats with half the side.
template <size_t SIDE = LANES / 2>
INLINED void transpose(Floats (&rows)[LANES]) {
  UNROLLED for (size_t i = 0; i < LANES; ++i) {
    if (i & SIDE) continue;
    const Floats upper = rows[i], lower = rows[i + SIDE];
    Floats first, second;
    UNROLLED for (size_t j = 0; j < LANES; ++j) {
      first[j] = j & SIDE ? lower[j ^ SIDE] : upper[j];
      second[j] = j & SIDE ? lower[j] : upper[j ^ SIDE];
    }
    rows[i] = first;
    rows[i + SIDE] = second;
  }
  if constexpr (SIDE > 1) transpose<SIDE / 2>(rows);
}

// Transposes PANEL rows, `stride` apart and `count` values long, into `count` rows of a panel.
// `count` must be a multiple of LANES.
INLINED void pack_transposed(const float* from, size_t stride, size_t count, float* panel) {
  for (size_t half = 0; half < PANEL; half += LANES) {
    for (size_t k = 0; k < count; k += LANES) {
      Floats rows[LANES];
      UNROLLED for (size_t i = 0; i < LANES; ++i) rows[i] = load(from + (half + i) * stride + k);
      transpose(rows);
      UNROLLED for (size_t i = 0; i < LANES; ++i) store(panel + (k + i) * PANEL + half, rows[i]);
    }
  }
}

}  // namespace
