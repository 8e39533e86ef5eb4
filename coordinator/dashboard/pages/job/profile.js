// The panel on a job's page that records a profile of its next steps, or reads its stack traces.

import { Refused, ask, insist, order } from '../../api/ask.js';
import { pause } from '../../api/wait.js';
import { meter } from '../../parts/bar.js';
import { empty, panel, problem } from '../../parts/panel.js';
import { prose } from '../../parts/prose.js';
import { isOver } from '../../parts/state.js';
import { table } from '../../parts/table.js';
import { h } from '../../view/draw.js';
import { count, duration, number, percent, ranges } from '../../view/words.js';

/** @typedef {{name: string, total_ms: number, share: number}} Cost */
/** @typedef {{name: string, calls: number, cpu_us: number, gpu_us: number}} Operator */
/**
 * @typedef {{first_step: number, steps: number, duration_ms: number, phases: Cost[], lines: Cost[],
 *   loader_lines: Cost[], operators: Operator[], notes: string[]}} Recording
 */
/** @typedef {{worker: number, node: string, recording: ?Recording, failure: ?string}} ProfiledWorker */
/** @typedef {{is_complete: boolean, workers: ProfiledWorker[]}} Profile */
/** @typedef {{workers: number[], are_loaders: boolean, activities: string[], frames: string}} StackGroup */
/** @typedef {{groups: StackGroup[], omitted_groups: number}} Stacks */
/** @typedef {{job: string, state: string, command?: ?object, workers: {worker: number, state: string}[]}} Job */

const POLL_MS = 500;
const MAX_ROWS = 8;

/**
 * The panel begins with the job's newest profile, whoever recorded it.
 * @param {{path: string, signal: AbortSignal, refresh: () => void}} options
 * @returns {{view: (job: Job) => unknown}}
 */
export function makeProfile({ path, signal, refresh }) {
  /** @type {?Profile} */
  let profile = null;
  /** @type {?Stacks} */
  let stacks = null;
  /** @type {?Error} */
  let failure = null;
  /** @type {?string} What the panel is waiting for. */
  let activity = null;
  /** The worker to record; empty to let the coordinator choose. */
  let chosenWorker = '';
  /** @type {?number} The worker whose recording is shown; null for the first. */
  let shownWorker = null;
  let hasAskedForNewest = false;
  const options = { signal, method: 'GET' };

  /**
   * @param {string} description
   * @param {() => Promise<void>} work
   */
  async function run(description, work) {
    if (activity) return;
    activity = description;
    failure = null;
    refresh();
    try {
      await work();
    } catch (error) {
      failure = error instanceof Refused ? error : new Error('No coordinator is responding. Try again.');
    }
    activity = null;
    refresh();
  }

  async function record() {
    const request = { method: 'POST', body: { workers: chosenWorker ? [Number(chosenWorker)] : [] } };
    await showWhenComplete(await order(`${path}/profile`, request));
  }

  async function showNewest() {
    let newest;
    try {
      newest = await insist(`${path}/profile?optional=true`, { signal });
    } catch (error) {
      // A refusal is shown for the whole page.
      if (!(error instanceof Refused)) throw error;
    }
    if (newest && !profile) await run('Recording the next steps …', () => showWhenComplete(newest));
  }

  /** @param {Profile} started */
  async function showWhenComplete(started) {
    let newest = started;
    while (!newest.is_complete && !signal.aborted) {
      await pause(POLL_MS, signal);
      newest = await ask(`${path}/profile`, options);
    }
    profile = newest;
    shownWorker = null;
    stacks = null;
  }

  async function readStacks() {
    stacks = await ask(`${path}/stacks`, options);
  }

  /** @param {Job} job */
  function controls(job) {
    const members = job.workers.filter(({ state }) => state === 'training' || state === 'spare');
    /** @param {{target: HTMLSelectElement}} event */
    const choose = ({ target }) => {
      chosenWorker = target.value;
      refresh();
    };
    return h('div', { class: 'filters' },
      // A watched command has only stacks.
      !job.command && h('select', { 'aria-label': 'Workers to profile', value: chosenWorker, on: { change: choose } },
        h('option', { value: '' }, 'Slowest workers'),
        members.map(({ worker }) => h('option', { key: worker, value: String(worker) }, `Worker ${worker}`))),
      !job.command && button('Record a profile', () => run('Recording the next steps …', record)),
      button('Show stacks', () => run('Asking the workers …', readStacks)),
      activity && h('span', { class: 'soft', 'aria-live': 'polite' }, activity));
  }

  /**
   * @param {Profile} complete
   * @param {string} job
   */
  function results({ workers }, job) {
    const recorded = workers.filter(({ recording }) => recording);
    const shown = recorded.find(({ worker }) => worker === shownWorker) ?? recorded[0];
    /** @param {ProfiledWorker} one */
    const choice = (one) => {
      const click = () => {
        shownWorker = one.worker;
        refresh();
      };
      return h('button', { key: one.worker, type: 'button', 'aria-pressed': String(one === shown), on: { click } }, `Worker ${one.worker}`);
    };
    return [
      workers.map((one) => one.failure && h('p', { class: 'notice' }, prose(`Worker ${one.worker} is missing: ${one.failure}.`))),
      shown?.recording && [
        h('div', { class: 'filters' },
          h('div', { class: 'choices', role: 'group', 'aria-label': 'Recorded worker' }, recorded.map(choice)),
          h('a', { class: 'button', href: `${path}/profile/trace`, download: `${job}.trace.json` }, 'Download the trace for Perfetto')),
        recordingView(shown.recording, shown.node),
      ],
    ];
  }

  return {
    view(job) {
      if (!hasAskedForNewest && !job.command) showNewest();
      hasAskedForNewest = true;
      return panel({ name: job.command ? 'Stacks' : 'Profile', id: 'profile', beside: 'changes no result', class: '' },
        isOver(job) ? empty('The job has ended.') : controls(job),
        failure && problem(failure),
        stacks && h('pre', { class: 'log', tabindex: 0, 'aria-label': 'Stack traces' }, stacksText(stacks)),
        profile && results(profile, job.job));
    },
  };
}

/**
 * @param {string} name
 * @param {() => unknown} click
 */
function button(name, click) {
  return h('button', { type: 'button', class: 'button', on: { click } }, name);
}

/**
 * The same text as `convoy stack` prints.
 * @param {Stacks} stacks
 */
function stacksText({ groups, omitted_groups: omitted }) {
  if (groups.length === 0) return 'The job has no running worker.';
  const lines = [];
  for (const group of groups) {
    const owner = `${group.are_loaders ? 'loaders of ' : ''}worker${group.workers.length === 1 ? '' : 's'}`;
    lines.push(`${owner} ${ranges(group.workers)}: ${group.activities.join('; ')}`);
    lines.push(...group.frames.split('\n').filter(Boolean).map((frame) => `    ${frame}`));
  }
  if (omitted > 0) lines.push(`${count(omitted, 'more stack trace')} omitted`);
  return lines.join('\n');
}

/**
 * @param {Recording} recording
 * @param {string} node
 */
function recordingView(recording, node) {
  const { first_step: first, steps, duration_ms: durationMs } = recording;
  const phases = recording.phases.map(({ name, share }) => `${name} ${percent(share, 0)}`).join(', ');
  return [
    h('p', null, `${count(steps, 'step')} from step ${number(first)} on ${node}, in ${duration(durationMs)}: ${phases}.`),
    recording.notes.map((note) => h('p', { class: 'soft' }, prose(`Note: ${note}.`))),
    h('div', { class: 'columns' },
      h('div', null, costTable('Line', recording.lines), costTable('Line in the loaders', recording.loader_lines)),
      h('div', null, operatorTable(recording.operators))),
  ];
}

/** @param {Operator[]} operators */
function operatorTable(operators) {
  const onGpu = operators.some(({ gpu_us: gpuUs }) => gpuUs > 0);
  const timesMs = operators.map((operator) => (onGpu ? operator.gpu_us : operator.cpu_us) / 1_000);
  const totalMs = timesMs.reduce((sum, ms) => sum + ms, 0);
  const costs = operators.map(({ name }, index) => ({ name, total_ms: timesMs[index], share: timesMs[index] / totalMs }));
  return costTable(onGpu ? 'Operator on the GPU' : 'Operator', costs);
}

/**
 * @param {string} heading
 * @param {Cost[]} costs
 */
function costTable(heading, costs) {
  if (costs.length === 0) return null;
  /** @type {{name: string, class?: string, cell: (cost: Cost) => unknown}[]} */
  const columns = [
    { name: heading, cell: ({ name }) => h('code', { style: { 'overflow-wrap': 'anywhere' } }, name) },
    { name: 'Time', class: 'cell-number', cell: ({ total_ms: ms }) => duration(ms) },
    { name: 'Share', class: 'cell-number', cell: ({ share }) => h('span', { class: 'use' }, percent(share), meter(share)) },
  ];
  const rows = costs.slice(0, MAX_ROWS);
  return table({ caption: `${heading}, costliest first`, columns, rows, identity: rows.indexOf.bind(rows) });
}
