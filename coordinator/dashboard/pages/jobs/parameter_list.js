// Below each job in the job list, shows the spec parameters in which it differs from related jobs.

import { Refused, ask } from '../../api/ask.js';
import { h } from '../../view/draw.js';
import { differingParameters, relatedJobs } from './parameters.js';

/**
 * @typedef {import('./parameters.js').Job} Job
 * @typedef {import('./parameters.js').Parameter} Parameter
 * @typedef {import('./parameters.js').Spec} Spec
 */

/** Further parameters are only counted. The tooltip lists them all. */
const MAX_SHOWN = 4;

/**
 * Fetches the spec of each listed job once, since specs never change.
 * @param {AbortSignal} signal
 * @param {() => void} refresh
 * @returns {{update: (jobs: Job[]) => Promise<void>, view: (job: string) => ?object}}
 */
export function makeParameterLists(signal, refresh) {
  /** @type {Map<string, Spec>} */
  let specs = new Map();
  /** @type {Map<string, Parameter[]>} */
  let parameters = new Map();
  let fetching = new AbortController();

  /**
   * Fetches one spec at a time, and accepts a follower's copy (`stale=ok`), so that these requests
   * never delay those of the list itself. The next update retries the ones that fail.
   * @param {string[]} jobs
   * @param {AbortSignal} ownSignal
   */
  async function fetchMissing(jobs, ownSignal) {
    for (const job of jobs.filter((id) => !specs.has(id))) {
      try {
        const path = `/v1/jobs/${encodeURIComponent(job)}/spec?stale=ok`;
        const submitted = await ask(path, /** @type {object} */ ({ signal: ownSignal }));
        specs.set(job, submitted.spec);
      } catch (error) {
        // A refusal concerns only this job. Any other error ends this round of requests.
        if (!(error instanceof Refused)) return;
      }
    }
  }

  /**
   * @param {string[]} group
   * @returns {[string, Parameter[]][]}
   */
  function compare(group) {
    const found = group.filter((job) => specs.has(job));
    const differing = differingParameters(found.flatMap((job) => specs.get(job) ?? []));
    return found.map((job, index) => [job, differing[index]]);
  }

  return {
    async update(jobs) {
      // Cancel the requests of the previous update.
      fetching.abort();
      fetching = new AbortController();
      const ownSignal = AbortSignal.any([signal, fetching.signal]);
      const groups = relatedJobs(jobs);
      const wanted = groups.flat();
      // Nothing is to be done if exactly these jobs have been compared already.
      const isCurrent = wanted.length === parameters.size && wanted.every((job) => parameters.has(job));
      if (isCurrent) return;
      // Forget the specs of jobs that are no longer wanted.
      specs = new Map([...specs].filter(([job]) => wanted.includes(job)));
      await fetchMissing(wanted, ownSignal);
      if (ownSignal.aborted) return;
      parameters = new Map(groups.flatMap(compare));
      refresh();
    },

    view(job) {
      const own = parameters.get(job) ?? [];
      return own.length > 0 ? list(own) : null;
    },
  };
}

/**
 * @param {Parameter[]} parameters
 * @returns {object}
 */
function list(parameters) {
  const tooltip = parameters.map(({ full }) => full).join('\n');
  const shown = parameters.slice(0, MAX_SHOWN);
  const others = parameters.length - shown.length;
  return h('div', { class: 'parameters', title: tooltip },
    shown.map(({ short }) => h('code', null, short)),
    others > 0 && h('small', null, `${others} more`));
}
