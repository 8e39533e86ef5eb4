// The Queue page's panels on past usage: the slot-hours and GPU utilization of users and jobs. A
// slot is a node's capacity for one worker.

import { now } from '../../api/clock.js';
import { watch } from '../../api/live.js';
import { panel } from '../../parts/panel.js';
import { table } from '../../parts/table.js';
import { h } from '../../view/draw.js';
import { causeLabel } from '../../view/lost_time.js';
import { UNKNOWN, hours, percent } from '../../view/words.js';

/**
 * @typedef {{user: ?string, job: ?string, slot_hours: number, gpu_utilization: ?number,
 *   lost_slot_hours?: Record<string, number>}} Entry
 * @typedef {{users: Entry[], jobs: Entry[]}} History
 * @typedef {{name: string, class: string, cell: (entry: Entry) => unknown}} Column
 */

const DAYS = 30;
const DAY_MS = 86_400_000;
const EVERY_MS = 60_000;
const LISTED_JOBS = 10;

/** @type {Column} */
const JOB = { name: 'Job', class: 'cell-main', cell: ({ job }) => name(job ?? 'Smaller jobs') };

/** @type {Column[]} */
const COLUMNS = [
  { name: 'User', class: 'cell-main', cell: ({ user }) => name(user ?? UNKNOWN) },
  { name: 'Slot-hours', class: 'cell-number', cell: (entry) => hours(entry.slot_hours) },
  { name: 'Lost', class: 'cell-number', cell: lost },
  { name: 'GPU utilization', class: 'cell-number', cell: (entry) => percent(entry.gpu_utilization, 0) },
];

/**
 * Polls the usage history, and calls `refresh` whenever it arrives.
 * @param {AbortSignal} signal
 * @param {() => void} refresh
 * @returns {() => unknown[]} draws the panels; there are none without usage
 */
export function watchUsage(signal, refresh) {
  /** @type {History} */
  let history = { users: [], jobs: [] };
  const take = (/** @type {History} */ answer) => {
    history = answer;
    refresh();
  };
  const since = Math.round(now()) - DAYS * DAY_MS;
  watch(`/v1/usage/history?since_unix_ms=${since}`, { signal, everyMs: EVERY_MS, take });
  return () => {
    if (history.users.length === 0) return [];
    const jobs = history.jobs.slice(0, LISTED_JOBS);
    return [
      usagePanel('user-history', `Usage in the last ${DAYS} days`, history.users, COLUMNS),
      usagePanel('job-history', `Largest jobs of the last ${DAYS} days`, jobs, [JOB, ...COLUMNS]),
    ];
  };
}

/**
 * @param {string} id
 * @param {string} caption
 * @param {Entry[]} rows
 * @param {Column[]} columns
 * @returns {unknown}
 */
function usagePanel(id, caption, rows, columns) {
  const identity = (/** @type {Entry} */ { user, job }) => JSON.stringify([user, job]);
  return panel({ name: caption, id, beside: null }, table({ caption, rows, identity, columns }));
}

/**
 * @param {Entry} entry
 * @returns {unknown} the lost slot-hours, which unfold into their causes
 */
function lost(entry) {
  const causes = Object.entries(entry.lost_slot_hours ?? {}).filter(([, amount]) => amount > 0);
  if (causes.length === 0) return UNKNOWN;
  const total = causes.reduce((sum, [, amount]) => sum + amount, 0);
  const lines = causes.map(([cause, amount]) => `${causeLabel(cause)} ${hours(amount)}`);
  return h('details', { class: 'lost-hours' },
    h('summary', null, hours(total)),
    lines.map((line) => h('small', { class: 'metric' }, line)));
}

/**
 * @param {string} text
 * @returns {unknown}
 */
function name(text) {
  return h('span', { class: 'id', title: text }, text);
}
