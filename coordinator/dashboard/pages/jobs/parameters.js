// Finds the spec parameters in which related jobs differ, for the job list. Jobs are related if
// they have the same name, or are trials of a sweep with that name. All functions here are pure.

import { flat } from '../compare/difference.js';

/**
 * @typedef {{job: string, name: string}} Job
 * @typedef {{job: string, old_step: number, new_step: number}} BatchChange
 * @typedef {{job: string, step: number, batch_changes?: BatchChange[]}} Fork
 * @typedef {{python?: object, fork?: Fork}} Spec
 * @typedef {{short: string, full: string}} Parameter `short` is for the list, `full` for the tooltip.
 */

/** `convoy sweep` appends this digest to the name of a trial. */
const TRIAL_SUFFIX = /-[0-9a-f]{8}$/;
/** These keys only identify a job, its uploads and its parent, so they are not compared. */
const IDENTIFYING_KEY = /^(name$|inputs\.|fork\.)/;
/** The values of these keys are never shown. */
const SECRET_KEY = /^env\.|(key|token|secret|password)$/i;
/** What the API returns for the variables of another user's job. */
const MASKED_VALUE = '"(masked)"';
/** Every fork (a job continued from another's checkpoint) sets these, so they are ignored. */
const STARTING_FILE_KEYS = ['model.init', 'model.file'];
/** A script ignores these. Their defaults are in its spec only if it sets other `[model]` keys. */
const UNUSED_SCRIPT_KEYS = ['model.stem', 'model.dropout'];

/**
 * Groups related jobs. A job that is related to no other is left out.
 * @param {Job[]} jobs
 * @returns {string[][]} the ids of each group
 */
export function relatedJobs(jobs) {
  /** @type {Map<string, string[]>} */
  const groups = new Map();
  for (const { job, name } of jobs) {
    const baseName = name.replace(TRIAL_SUFFIX, '');
    groups.set(baseName, [...(groups.get(baseName) ?? []), job]);
  }
  return [...groups.values()].filter((group) => group.length > 1);
}

/**
 * @param {Spec[]} specs
 * @returns {Parameter[][]} for each spec, its parent and its values of the keys that differ
 */
export function differingParameters(specs) {
  const jobs = specs.map((spec) => ({ spec, values: flat(spec) }));
  const keys = new Set(jobs.flatMap(({ values }) => [...values.keys()]));
  const comparable = jobs.map(({ spec, values }) => comparableValues(spec, values, keys));
  // A key differs if the jobs for which it is comparable don't all have the same value.
  const differingKeys = [...keys].filter((key) => {
    const known = comparable.filter((values) => values.has(key));
    return known.some((values) => values.get(key) !== known[0].get(key));
  });
  const names = shortNames(differingKeys);
  return comparable.map((values, index) => {
    const ownNames = [...names].filter(([key]) => values.has(key));
    const parameters = ownNames.map(([key, name]) => parameter(key, name, values.get(key)));
    return [...origin(specs[index]), ...parameters];
  });
}

/**
 * @param {Spec} spec
 * @param {Map<string, string>} values The spec's values by dotted key, as JSON.
 * @param {Set<string>} keys The keys of all related jobs.
 * @returns {Map<string, string>} the values that are meaningful to compare for this job
 */
function comparableValues(spec, values, keys) {
  const comparable = new Map();
  for (const key of keys) {
    const value = values.get(key) ?? 'null';
    // A fork has absolute paths where its parent has relative ones.
    const isSetByFork = spec.fork && (STARTING_FILE_KEYS.includes(key) || value.startsWith('"/'));
    const isUnused = spec.python && UNUSED_SCRIPT_KEYS.includes(key);
    if (IDENTIFYING_KEY.test(key) || isSetByFork || isUnused || value === MASKED_VALUE) continue;
    comparable.set(key, value);
  }
  return comparable;
}

/**
 * Maps each dotted key to its last part, or to the whole key if that part is ambiguous.
 * @param {string[]} keys
 * @returns {Map<string, string>}
 */
function shortNames(keys) {
  const lastParts = keys.map((key) => key.slice(key.lastIndexOf('.') + 1));
  /** @type {Map<string, number>} */
  const uses = new Map();
  for (const part of lastParts) uses.set(part, (uses.get(part) ?? 0) + 1);
  return new Map(keys.map((key, index) => {
    const part = lastParts[index];
    const isAmbiguous = uses.get(part) !== 1 || part === 'name' || key.startsWith('env.');
    return [key, isAmbiguous ? key : part];
  }));
}

/**
 * @param {string} key
 * @param {string} shortName
 * @param {string | undefined} value As JSON.
 * @returns {Parameter}
 */
function parameter(key, shortName, value) {
  let suffix = `=${value}`;
  if (value === 'null') suffix = ' not set';
  else if (SECRET_KEY.test(key)) suffix = ' set';
  return { short: shortName + suffix, full: key + suffix };
}

/**
 * @param {Spec} spec
 * @returns {Parameter[]}
 */
function origin({ fork }) {
  if (!fork) return [];
  // A fork with other batches numbers its steps differently than its parent.
  const change = fork.batch_changes?.at(-1);
  const isOwnChange = change?.job === fork.job && change.new_step === fork.step;
  const step = isOwnChange ? change.old_step : fork.step;
  return [{ short: `fork of ${fork.job}`, full: `fork of ${fork.job} at step ${step}` }];
}
