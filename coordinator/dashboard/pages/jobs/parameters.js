// Finds the parameters in which related jobs differ: those of one name, with the trials of its
// sweeps. Pure.

import { flat } from '../compare/difference.js';

/**
 * @typedef {{job: string, name: string}} Job
 * @typedef {{python?: object, fork?: {job: string, step: number}}} Spec
 * @typedef {{short: string, full: string}} Parameter Its texts in the list and in the tooltip.
 */

/** `convoy sweep` appends this digest to the name of a trial. */
const TRIAL_SUFFIX = /-[0-9a-f]{8}$/;
/** These keys identify a job, its uploads and its parent. */
const IDENTIFYING_KEY = /^(name$|inputs\.|fork\.)/;
/** The values of these keys are never shown. */
const SECRET_KEY = /^env\.|(key|token|secret|password)$/i;
/** What the API returns for the variables of another user's job. */
const MASKED_VALUE = '"(masked)"';
/** Every fork has its own starting files. */
const STARTING_FILE_KEYS = ['model.init', 'model.file'];
/** The spec of a script has these defaults only along with other keys of `[model]`. */
const UNUSED_SCRIPT_KEYS = ['model.stem', 'model.dropout'];

/**
 * Leaves out the jobs that are related to no other.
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
 * @param {Map<string, string>} values As JSON.
 * @param {Set<string>} keys Those of all related jobs.
 * @returns {Map<string, string>} without the keys that say nothing about this job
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
 * The last part of each key, unless that alone would be ambiguous.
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
  return [{ short: `fork of ${fork.job}`, full: `fork of ${fork.job} at step ${fork.step}` }];
}
