// The panel on a job's page that shows the images reported by the job's script. It shows the newest
// image of each name, or the images at a step that the user picks with a slider.

import { Refused, ask } from '../../api/ask.js';
import { pause, seen } from '../../api/wait.js';
import { panel } from '../../parts/panel.js';
import { isOver } from '../../parts/state.js';
import { prose } from '../../parts/prose.js';
import { h } from '../../view/draw.js';
import { count, number } from '../../view/words.js';

/** @typedef {{name: string, steps: number[]}} Series */
/** @typedef {{state: string, evaluations: {step: number}[], progress: ?{step: number}}} Job */
/** @typedef {{name: string, step: number}} Image */

/** Limited because a script may use new names at each evaluation, and each image is a request. */
const MAX_SHOWN = 32;
/** Dragging the slider must not request the images of every step that it passes. */
const SLIDER_DELAY_MS = 120;
/** Listing images needs a leader. Without one, retry quietly: the rest of the page still works. */
const RETRY_DELAY_MS = 5_000;

/**
 * Call `follow` with each new state of the job. `view` draws the panel if there are images.
 * @param {{path: string, signal: AbortSignal, changed: () => void}} options
 * @returns {{follow: (job: Job) => void, view: () => unknown}}
 */
export function makeImages({ path, signal, changed }) {
  /** @type {Map<string, number[]>} */
  const stepsByName = new Map();
  /** @type {number[]} The steps that have any image, ascending. */
  let steps = [];
  /** @type {string[]} */
  let warnings = [];
  /** The images of all earlier steps are known, so requests start at this step. */
  let fromStep = 0;
  /** @type {?string} The job's latest `momentOf`. */
  let wantedMoment = null;
  /** @type {?string} The moment of the last request. Another is needed while the two differ. */
  let askedMoment = null;
  let isAsking = false;
  /** @type {?number} The step chosen on the slider; null follows the newest. */
  let chosen = null;
  /** @type {?number} The step that is displayed. It follows `chosen` after a delay. */
  let shown = null;
  let timer = 0;

  /** @param {{images: Series[], warnings: string[]}} answer */
  function take(answer) {
    for (const series of answer.images) {
      stepsByName.set(series.name, sortedUnion([stepsByName.get(series.name) ?? [], series.steps]));
    }
    steps = sortedUnion([...stepsByName.values()]);
    warnings = answer.warnings;
    // A warning means that a node's images may be missing, so those steps are requested again.
    if (warnings.length === 0) fromStep = steps.at(-1) ?? 0;
    changed();
  }

  async function askUntilCurrent() {
    isAsking = true;
    const options = { signal, method: 'GET' };
    while (askedMoment !== wantedMoment && !signal.aborted) {
      // Wait while the page is hidden.
      await seen(signal);
      askedMoment = wantedMoment;
      try {
        take(await ask(`${path}/images?from_step=${fromStep}`, options));
      } catch (error) {
        // Don't retry a permanent refusal. The rest of the page reports other errors.
        if (error instanceof Refused && !error.isPassing) continue;
        // Forget the request, so that the loop repeats it after the delay.
        askedMoment = null;
        await pause(RETRY_DELAY_MS, signal);
      }
    }
    isAsking = false;
  }

  /** @param {{target: HTMLInputElement}} event */
  function choose({ target }) {
    const index = target.valueAsNumber;
    // The slider's last position follows the newest step.
    chosen = index === steps.length - 1 ? null : steps[index];
    clearTimeout(timer);
    timer = setTimeout(() => {
      shown = chosen;
      changed();
    }, SLIDER_DELAY_MS);
    changed();
  }

  return {
    follow(job) {
      wantedMoment = momentOf(job);
      if (!isAsking) askUntilCurrent();
    },

    view() {
      const newest = steps.at(-1);
      if (newest === undefined) return null;
      const images = imagesAt(stepsByName, shown ?? newest);
      // `splice` leaves the newest images in `images`, and returns the rest.
      const hidden = images.splice(MAX_SHOWN);
      images.sort((one, other) => one.name.localeCompare(other.name));
      const beside = steps.length > 1 && slider(steps, chosen ?? newest, choose);
      return panel({ name: 'Images', id: 'images', beside, class: '' },
        warnings.map((warning) => h('p', { key: warning, class: 'notice' }, prose(warning))),
        h('div', { class: 'images' }, images.map((image) => figure(path, image))),
        hidden.length > 0 && h('p', { class: 'soft' },
          `The images for ${count(hidden.length, 'more name')} are not shown; `,
          h('code', null, 'convoy fetch --files'), ' downloads all images.'));
    },
  };
}

/**
 * A key that changes whenever the job may have new images. A script reports images during an
 * evaluation, and has finished doing so once it has completed another step or has stopped.
 * @param {Job} job
 * @returns {string}
 */
function momentOf(job) {
  const evaluated = job.evaluations.at(-1)?.step;
  if (evaluated === undefined) return 'before the first evaluation';
  const hasMovedOn = (job.progress?.step ?? 0) > evaluated;
  const isDone = hasMovedOn || isOver(job) || job.state === 'paused';
  return `${isDone ? 'after' : 'at'} ${evaluated}`;
}

/**
 * @param {number[][]} lists
 * @returns {number[]}
 */
function sortedUnion(lists) {
  return [...new Set(lists.flat())].sort((one, other) => one - other);
}

/**
 * The latest image of each name up to `last`, the newest first.
 * @param {Map<string, number[]>} stepsByName
 * @param {number} last
 * @returns {Image[]}
 */
function imagesAt(stepsByName, last) {
  const images = [...stepsByName].flatMap(([name, steps]) => {
    const step = steps.findLast((candidate) => candidate <= last);
    return step === undefined ? [] : [{ name, step }];
  });
  return images.sort((one, other) => other.step - one.step);
}

/**
 * The slider's value is an index into `steps`, so an arrow key moves to the next step with images.
 * @param {number[]} steps
 * @param {number} step
 * @param {(event: {target: HTMLInputElement}) => void} input
 * @returns {object}
 */
function slider(steps, step, input) {
  const range = h('input', {
    type: 'range',
    min: 0,
    max: steps.length - 1,
    value: String(steps.indexOf(step)),
    'aria-valuetext': `step ${number(step)}`,
    on: { input },
  });
  const text = h('span', { 'aria-hidden': 'true' }, number(step));
  return h('div', { class: 'curve-controls' }, h('label', null, 'Step', range, text));
}

/**
 * @param {string} path
 * @param {Image} image
 * @returns {object}
 */
function figure(path, { name, step }) {
  const src = `${path}/images/${step}?name=${encodeURIComponent(name)}`;
  const alt = `${name} at step ${number(step)}`;
  // With `target`, the browser opens the file, and the dashboard's router ignores the link.
  return h('figure', { key: name },
    h('a', { href: src, target: '_blank' }, h('img', { src, alt, loading: 'lazy' })),
    h('figcaption', null, h('bdi', null, name), h('span', { class: 'soft' }, `step ${number(step)}`)));
}
