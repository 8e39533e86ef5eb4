// The labels and colours of the causes of lost time. A later release may add causes.

/** @type {Map<string, {label: string, part: string}>} */
const CAUSES = new Map([
  ['startup', { label: 'start-up', part: 'startup' }],
  ['data_wait', { label: 'waiting for data', part: 'data' }],
  ['slow_workers', { label: 'slow workers', part: 'slow' }],
  ['missing_workers', { label: 'missing workers', part: 'fewer' }],
  ['evaluation', { label: 'evaluation', part: 'evaluation' }],
  ['checkpoints', { label: 'checkpoints', part: 'checkpoints' }],
  ['recovery', { label: 'recovery', part: 'recovery' }],
  ['waiting', { label: 'waiting for workers', part: 'waiting' }],
  ['rework', { label: 'repeated steps', part: 'rework' }],
]);

/**
 * @param {string} cause
 * @returns {string}
 */
export function causeLabel(cause) {
  return CAUSES.get(cause)?.label ?? cause;
}

/**
 * @param {string} cause
 * @returns {string} the name of its colour in a bar
 */
export function causePart(cause) {
  return CAUSES.get(cause)?.part ?? 'other';
}
