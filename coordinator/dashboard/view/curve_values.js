// Pure functions that prepare a training curve for a chart: smoothing, and the range and ticks of a
// logarithmic axis.

/** @typedef {(?number)[]} Values One for each position on the x-axis; null where there is none. */

const ROUND_DIGITS = [1, 2, 5];
/** Below this ratio of end to start, an axis may contain fewer than two round one-digit numbers. */
const MIN_LOG_TICKS_RATIO = 5;
/** The limit on ticks. More labels would overlap on a chart's y-axis. */
const MAX_TICKS = 6;
/** The limits of floating-point numbers, in decimal digits. */
const MAX_EXPONENT = 308;
const EXACT_DIGITS = 15;

/**
 * The exponential moving average, without the bias toward zero of its first values.
 * @param {Values} values
 * @param {number} weight The share of the previous average, from 0 to below 1.
 * @returns {Values}
 */
export function smoothed(values, weight) {
  let sum = 0;
  let totalWeight = 0;
  return values.map((value) => {
    if (value === null) return null;
    sum = weight * sum + value;
    totalWeight = weight * totalWeight + 1;
    return sum / totalWeight;
  });
}

/**
 * The values that a logarithmic axis can show.
 * @param {Values} values
 * @returns {Values}
 */
export function onlyPositive(values) {
  return values.map((value) => (value !== null && value > 0 ? value : null));
}

/**
 * The range of a logarithmic axis. If all values are equal, they lie at its top.
 * @param {number} lowest Positive.
 * @param {number} highest
 * @returns {[number, number]}
 */
export function logRange(lowest, highest) {
  return [lowest === highest ? lowest / 2 : lowest, highest];
}

/**
 * The ticks of a logarithmic axis: as many round numbers as fit.
 * @param {number} start
 * @param {number} end
 * @returns {number[]}
 */
export function logTicks(start, end) {
  if (end / start < MIN_LOG_TICKS_RATIO) return evenTicks(start, end);
  // Try ever fewer ticks per decade: 1, 2 and 5; then 1 and 3; then only powers of ten, thinned
  // out.
  for (const digits of [ROUND_DIGITS, [1, 3]]) {
    const ticks = multiplesOfPowers(digits, start, end);
    if (ticks.length <= MAX_TICKS) return ticks;
  }
  const powers = multiplesOfPowers([1], start, end);
  const stride = Math.ceil(powers.length / MAX_TICKS);
  return powers.filter((_, index) => index % stride === 0);
}

/**
 * Evenly spaced ticks from `start` to `end`, at the multiples of a round number.
 * @param {number} start
 * @param {number} end
 * @returns {number[]}
 */
function evenTicks(start, end) {
  const span = end - start;
  // The smallest round distance that gives at most `MAX_TICKS` ticks.
  const [distance] = multiplesOfPowers(ROUND_DIGITS, span / (MAX_TICKS - 1), span);
  const first = Math.floor(start / distance);
  const ticks = Array.from({ length: MAX_TICKS + 1 }, (_, index) => (first + index) * distance);
  // Remove floating-point noise. In a very narrow range this can make ticks equal.
  const rounded = ticks.map((tick) => Number(tick.toPrecision(EXACT_DIGITS)));
  return [...new Set(rounded)].filter((tick) => tick >= start && tick <= end);
}

/**
 * Each of `digits` times each power of ten, from `start` to `end`.
 * @param {number[]} digits
 * @param {number} start
 * @param {number} end
 * @returns {number[]}
 */
function multiplesOfPowers(digits, start, end) {
  const first = Math.max(-MAX_EXPONENT, Math.floor(Math.log10(start)));
  const last = Math.min(MAX_EXPONENT, Math.ceil(Math.log10(end)));
  const multiples = [];
  for (let exponent = first; exponent <= last; exponent += 1) {
    // Parse a string, because multiplying would give values such as 0.30000000000000004.
    multiples.push(...digits.map((digit) => Number(`${digit}e${exponent}`)));
  }
  return multiples.filter((multiple) => multiple >= start && multiple <= end);
}
