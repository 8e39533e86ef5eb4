// Jobs: pages of them, also of those only that have certain words in their line, and what follows from what is told of one.

import { insist } from './ask.js';

/** Jobs of one question, when words are looked for: the coordinators only know states. */
const LOOKED_AT_ONCE = 200;
/** Jobs that are looked through before somebody has to say that it is worth it to go on. */
const LOOKED_AT_MOST = 2_000;

/**
 * The newest `most` jobs older than number `after`, as `{ jobs, next, looked }`: `next` is the `after` of the page that follows, or null,
 * and `looked` how many jobs were looked through for `words`. Undefined once `signal` ended it.
 */
export async function findJobs({ state, words, after, most, signal }) {
  const page = (from, limit) => insist(`/v1/jobs?${new URLSearchParams({
    order: 'newest', limit, ...(state && { state }), ...(from && { after: from }),
  })}`, { signal });
  if (!words) {
    const answer = await page(after, most);
    return answer && { ...answer, looked: 0 };
  }
  const found = [];
  let next = after;
  for (let looked = 0; ;) {
    const answer = await page(next, LOOKED_AT_ONCE);
    if (!answer) return undefined;
    looked += answer.jobs.length;
    next = answer.next;
    found.push(...answer.jobs.filter((job) => has(job, words)));
    if (found.length > most) return { jobs: found.slice(0, most), next: found[most - 1].number, looked };
    if (next === null || looked >= LOOKED_AT_MOST) return { jobs: found, next, looked };
  }
}

/** Where a job stands. One that has trained before and has no worker that does so now is recovering. */
export function shownState({ state, generation, workers_training: training }) {
  if (state === 'forming' && generation > 0) return 'recovering';
  return state === 'training' && training === 0 ? 'recovering' : state;
}

/**
 * @typedef {{name: string, test: ?number, validation: ?number}} Metric
 * @typedef {{step: number, samples: number, correct: ?number, loss: ?number, split?: string, results: Metric[]}} Evaluation
 */

/**
 * Its metrics, the ranking one first.
 * @param {Evaluation | null | undefined} evaluation
 * @returns {Metric[]}
 */
export function resultsOf(evaluation) {
  return evaluation?.results ?? [];
}

/**
 * The split whose values an evaluation has under the key `test`. For a job that has only validation data, it is `validation`.
 * @param {Evaluation | null | undefined} evaluation
 * @returns {string}
 */
export function mainSplit(evaluation) {
  return evaluation?.split ?? 'test';
}

/**
 * The names of all that these jobs measure, each job's ranking metric before its others.
 * @param {{evaluations: Evaluation[]}[]} jobs
 * @returns {string[]}
 */
export function metricNames(jobs) {
  return [...new Set(jobs.flatMap(({ evaluations }) => resultsOf(evaluations.at(-1)).map(({ name }) => name)))];
}

/**
 * @param {Evaluation | undefined} evaluation
 * @param {string} name
 * @param {'test' | 'validation'} split
 * @returns {?number} null where it was not measured
 */
export function metricOf(evaluation, name, split) {
  const metric = resultsOf(evaluation).find((one) => one.name === name);
  if (!metric) return null;
  if (split === mainSplit(evaluation)) return metric.test;
  return split === 'validation' ? metric.validation : null;
}

/**
 * @param {Evaluation[]} evaluations
 * @param {string} name
 * @param {'test' | 'validation'} split
 * @returns {(?number)[][]} the steps at which the metric was measured, with its values
 */
export function metricPoints(evaluations, name, split) {
  return evaluations.map((one) => [one.step, metricOf(one, name, split)]).filter(([, value]) => value !== null);
}

/**
 * @param {{evaluations: Evaluation[], best_step: ?number}} job
 * @returns {Evaluation | undefined}
 */
export function bestEvaluation({ evaluations, best_step: best }) {
  return evaluations.find((evaluation) => evaluation.step === best && resultsOf(evaluation).length > 0);
}

function has(job, words) {
  const text = `${job.job} ${job.name} ${shownState(job)} ${job.reason}`.toLowerCase();
  return words.toLowerCase().split(/\s+/).every((word) => text.includes(word));
}
