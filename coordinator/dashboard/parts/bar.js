// Bars: how full something is, and what a whole is made of.

import { h } from '../view/draw.js';
import { duration } from '../view/words.js';

const width = (share) => ({ width: `${(100 * Math.min(1, Math.max(0, share))).toFixed(2)}%` });

/** A share from 0 to 1. `label` says it in words, unless they stand beside it. */
export function meter(share, label = null, tone = 'info') {
  const told = label ? { role: 'img', 'aria-label': label, title: label } : { 'aria-hidden': 'true' };
  return h('span', { class: 'meter', ...told }, h('span', { class: `meter-full fill-${tone}`, style: width(share ?? 0) }));
}

/** How far something is; calm if it will not come any farther. */
export function progress(done, of, label, isOver = false) {
  const share = of > 0 ? done / of : 0;
  const props = { role: 'progressbar', 'aria-label': label, 'aria-valuemin': 0, 'aria-valuemax': of, 'aria-valuenow': done };
  return h('span', { class: 'meter progress', ...props }, h('span', { class: `meter-full fill-${isOver ? 'calm' : 'accent'}`, style: width(share) }));
}

/** What a whole is made of: `parts` are `{ name, amount, part }`, `part` the name of a colour. `label` says all of it in words. */
export function stack(parts, whole, label) {
  const known = parts.filter(({ amount }) => amount > 0);
  return h('span', { class: 'stack', role: 'img', 'aria-label': label, title: label },
    known.map(({ name, amount, part }) => h('span', { key: name, class: `stack-part part-${part}`, style: width(amount / whole) })));
}

/** The colour of a part beside its name. */
export function swatch(part) {
  return h('span', { class: `swatch part-${part}`, 'aria-hidden': 'true' });
}

const SIZE = new Intl.NumberFormat('en', { maximumFractionDigits: 1 });

/**
 * How far a node is with a job's inputs, in the decimal units of the job's reason.
 * @param {{job: string, staging: {done_bytes: number, total_bytes: ?number, left_ms: ?number}}} job
 * @returns {unknown[]}
 */
export function staging({ job, staging: { done_bytes: done, total_bytes: total, left_ms: left } }) {
  const [unit, name] = (total ?? done) < 1e9 ? [1e6, 'MB'] : [1e9, 'GB'];
  const sizes = [done, total].filter((size) => size !== null).map((size) => SIZE.format(size / unit));
  const words = `${sizes.join(' of ')} ${name}${left === null ? '' : `, ${duration(left)} left`}`;
  return [total !== null && progress(done, total, `Staging of ${job}`, false), h('span', { class: 'staging soft' }, words)];
}
