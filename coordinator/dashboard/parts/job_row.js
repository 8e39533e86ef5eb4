// What lists of jobs say about each.

import { now } from '../api/clock.js';
import { mainSplit, shownState } from '../api/jobs.js';
import { h } from '../view/draw.js';
import { UNKNOWN, age, count, duration, exactly, latestLoss, measured, number, percent } from '../view/words.js';
import { progress, staging } from './bar.js';
import { jobLink } from './links.js';
import { prose } from './prose.js';
import { isOver, state } from './state.js';

export const job = { name: 'Job', class: 'cell-main', cell: ({ job: id }) => jobLink(id) };
export const jobState = { name: 'State', class: 'cell-state', cell: (row) => state(shownState(row)) };
export const reason = { name: 'Reason', class: 'cell-text', cell: reasonCell };

/**
 * Why the job is in its state. Warnings are long, so they stand below that, folded.
 * @param {{reason: string, warnings?: string[]}} row
 * @returns {unknown[]}
 */
function reasonCell({ reason: why, warnings = [] }) {
  const [headline] = why.split('\n');
  const folded = warnings.length > 0 && h('details', { class: 'warnings' },
    h('summary', null, count(warnings.length, 'warning')),
    warnings.map((warning) => h('p', { key: warning }, prose(warning))));
  return [h('p', null, prose(headline)), folded];
}

const owner = { name: 'Owner', class: 'cell-owner', cell: ({ owner: name }) => (name ? h('span', { class: 'id', title: name }, name) : UNKNOWN) };

/**
 * The column of owners, or none: clusters without users report no owner.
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
export const lossNow = { name: 'Loss', class: 'cell-number', cell: latestLoss };
export const evaluated = {
  name: 'Evaluation',
  class: 'cell-number',
  hint: 'Latest evaluation, primary metric first',
  cell: ({ evaluation }) => {
    if (!evaluation?.results.length) return UNKNOWN;
    const values = evaluation.results.slice(0, 2).map(({ name, test: value }) =>
      h('span', { key: name, class: 'metric' }, h('span', { class: 'soft', title: name }, name), ' ', h('span', { class: 'whole' }, measured(name, value))));
    return [h('small', { class: 'metric' }, mainSplit(evaluation)), values];
  },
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
