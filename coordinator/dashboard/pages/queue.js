// The Queue page: the jobs that wait for slots and why, the slots that each user holds, and past
// usage. A slot is a node's capacity for one worker.

import { now } from '../api/clock.js';
import { watch } from '../api/live.js';
import * as jobRow from '../parts/job_row.js';
import { empty, loading, panel, problem, title } from '../parts/panel.js';
import { table } from '../parts/table.js';
import { h } from '../view/draw.js';
import { UNKNOWN, age, exactly, number } from '../view/words.js';
import { watchUsage } from './queue/usage.js';

/**
 * @typedef {{min_workers: ?number, priority: string, position: ?number, expected_start_unix_ms: ?number}} Scheduling
 * @typedef {{job: string, owner?: ?string, workers_wanted: number, scheduling?: ?Scheduling}} Job
 * @typedef {{jobs: Job[], next: ?number}} JobPage
 * @typedef {{user: ?string, quota: ?number, slots: number, running_jobs: number, queued_jobs: number, queued_slots: number}} User
 */

const EVERY_MS = 2_000;
/** The most jobs that the API returns in one response. */
const PAGE = 500;

/** @type {{name: string, class?: string, hint?: string, cell: (job: Job) => unknown}[]} */
const JOB_COLUMNS = [
  { name: 'Position', class: 'cell-number', cell: ({ scheduling }) => number(scheduling?.position) },
  { name: 'Priority', cell: ({ scheduling }) => scheduling?.priority ?? UNKNOWN },
  { name: 'Workers', class: 'cell-number', cell: range },
  { name: 'Expected start', class: 'cell-number', hint: 'Estimated once the speed of the jobs ahead has been measured', cell: expectedStart },
];

/** @type {{name: string, class: string, hint?: string, cell: (user: User) => unknown}[]} */
const USER_COLUMNS = [
  { name: 'User', class: 'cell-main', cell: ({ user }) => (user === null ? 'Jobs without an owner' : h('span', { class: 'id', title: user }, user)) },
  { name: 'Slots', class: 'cell-number', cell: ({ slots }) => number(slots) },
  { name: 'Quota', class: 'cell-number', hint: 'Guaranteed slots, which others may borrow while they are unused', cell: ({ quota }) => number(quota) },
  { name: 'Running jobs', class: 'cell-number', cell: ({ running_jobs: jobs }) => number(jobs) },
  { name: 'Queued jobs', class: 'cell-number', cell: ({ queued_jobs: jobs }) => number(jobs) },
  { name: 'Queued slots', class: 'cell-number', cell: ({ queued_slots: slots }) => number(slots) },
];

/**
 * @param {{signal: AbortSignal, refresh: () => void}} context
 * @returns {{title: () => string, view: () => unknown[]}}
 */
export function queuePage({ signal, refresh }) {
  /** @type {{waiting?: JobPage, usage?: {users: User[]}, refused?: Error}} */
  const known = {};
  // `keep(key)` makes a callback that stores a response under `key` and redraws the page.
  /** @type {(key: keyof typeof known) => (answer?: any) => void} */
  const keep = (key) => (answer) => {
    known[key] = answer;
    refresh();
  };
  watch(`/v1/jobs?state=waiting&limit=${PAGE}`, { signal, everyMs: EVERY_MS, take: keep('waiting'), refused: keep('refused') });
  watch('/v1/usage', { signal, everyMs: EVERY_MS, take: keep('usage') });
  const usagePanels = watchUsage(signal, refresh);

  return {
    title: () => 'Queue',
    view() {
      const { waiting, usage, refused } = known;
      if (refused) return [title('Queue'), problem(refused)];
      if (!waiting) return [title('Queue'), loading()];
      return [title('Queue'), usage && usage.users.length > 0 && users(usage.users), jobs(waiting), usagePanels()];
    },
  };
}

/**
 * @param {User[]} rows
 * @returns {unknown}
 */
function users(rows) {
  const identity = (/** @type {User} */ { user }) => user ?? '';
  return panel({ name: 'Usage by user', id: 'usage', beside: null }, table({ caption: 'Slots in use and queued, by user', rows, identity, columns: USER_COLUMNS }));
}

/**
 * @param {JobPage} page
 * @returns {unknown}
 */
function jobs({ jobs: all, next }) {
  const position = (/** @type {Job} */ job) => job.scheduling?.position ?? Number.MAX_SAFE_INTEGER;
  const rows = all.toSorted((one, other) => position(one) - position(other));
  const columns = [jobRow.job, ...jobRow.ownerColumns(rows), ...JOB_COLUMNS, jobRow.reason];
  const beside = next === null ? null : `Showing the ${PAGE} oldest; convoy ps lists them all`;
  const identity = (/** @type {Job} */ { job }) => job;
  return panel({ name: 'Waiting jobs', id: 'waiting', beside },
    rows.length === 0 ? empty('No jobs are waiting.') : table({ caption: 'Waiting jobs, in queue order', rows, identity, columns }));
}

/**
 * @param {Job} job
 * @returns {string}
 */
function range({ scheduling, workers_wanted: most }) {
  const least = scheduling?.min_workers ?? most;
  return least === most ? number(most) : `${number(least)} to ${number(most)}`;
}

/**
 * @param {Job} job
 * @returns {unknown}
 */
function expectedStart({ scheduling }) {
  const at = scheduling?.expected_start_unix_ms ?? null;
  return at === null ? UNKNOWN : h('span', { title: exactly(at) }, `in ${age(Math.max(0, at - now()))}`);
}
