// What lists of jobs say about each.

import { now } from '../api/clock.js';
import { shownState } from '../api/jobs.js';
import { h } from '../view/draw.js';
import { UNKNOWN, age, duration, exactly, loss, metric, number, percent } from '../view/words.js';
import { progress, staging } from './bar.js';
import { jobLink } from './links.js';
import { isOver, state } from './state.js';

export const job = { name: 'Job', class: 'cell-main', cell: ({ job: id }) => jobLink(id) };
export const jobState = { name: 'State', class: 'cell-state', cell: (row) => state(shownState(row)) };
export const reason = { name: 'Reason', class: 'cell-text', cell: ({ reason: why, warnings = [] }) => {
  const text = [...warnings.map((warning) => `warning: ${warning}`), why].join('; ');
  return h('span', { class: 'clamp', title: text }, text.split('\n')[0]);
} };

const owner = { name: 'Owner', class: 'cell-owner', cell: ({ owner: name }) => (name ? h('span', { class: 'id', title: name }, name) : UNKNOWN) };

/**
 * The column of owners, or none: clusters without users and older coordinators report no owner.
 * @param {{owner?: ?string}[]} jobs
 * @returns {object[]}
 */
export function ownerColumns(jobs) {
  return jobs.some((row) => row.owner) ? [owner] : [];
}

export const done = {
  name: 'Progress',
  class: 'cell-progress',
  cell: (row) => {
    const { job: id, step, steps } = row;
    if (row.staging && shownState(row) !== 'training') return staging(row);
    if (step === null || !steps) return h('span', { class: 'soft' }, UNKNOWN);
    return [progress(step, steps, `Progress of ${id}`, isOver(row)), h('span', { class: 'use-words' }, percent(step / steps, 0))];
  },
};

export const workers = { name: 'Workers', class: 'cell-number', cell: (row) => (isOver(row) ? number(row.workers_wanted) : [`${row.workers_live} of ${row.workers_wanted}`, row.capacity && afterLoss(row.capacity)]) };

/** @param {{speed_after_loss: number}} capacity */
function afterLoss({ speed_after_loss: share }) {
  return h('small', { class: 'metric soft' }, `${percent(share, 0)} capacity if one is lost`);
}

export const speed = { name: 'Samples/s', class: 'cell-number', cell: (row) => number(shownState(row) === 'training' ? row.images_per_second : null) };
export const lossNow = { name: 'Loss', class: 'cell-number', cell: (row) => loss(row.loss) };
export const tested = {
  name: 'Test',
  class: 'cell-number',
  hint: 'Latest evaluation on the test split, primary metric first',
  cell: ({ evaluation }) => evaluation?.results.length ? evaluation.results.slice(0, 2).map(({ name, test }) => h('span', { key: name, class: 'metric' }, h('span', { class: 'soft', title: name }, name), ' ', h('span', { class: 'whole' }, metric(name, test)))) : UNKNOWN,
};

/** How long it has run, or ran, without its pauses. */
export function runTime({ started_unix_ms: began, paused_unix_ms: paused, ended_unix_ms: ended, idle_ms: idle = 0 }) {
  return began === null ? UNKNOWN : duration(Math.max(0, (paused ?? ended ?? now()) - began - idle));
}

export const ran = { name: 'Run time', class: 'cell-number', cell: runTime };

export const submitted = {
  name: 'Submitted',
  class: 'cell-number',
  cell: ({ submitted_unix_ms: at }) => (at === null ? UNKNOWN : h('span', { title: exactly(at) }, `${age(now() - at)} ago`)),
};
