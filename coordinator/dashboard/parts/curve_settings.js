// The user's smoothing and log-scale settings for training curves. They apply to all pages, and are
// saved in the browser's local storage.

import { h } from '../view/draw.js';

/** @typedef {{smoothing: number, isLogarithmic: boolean}} CurveSettings */

const STORAGE_KEY = 'convoy-curves';
/** The highest smoothing weight. With a weight of 1, old values would never fade out. */
const MAX_SMOOTHING = 0.99;

/** @type {CurveSettings} */
let settings = load();

/**
 * Returns the same object until a setting changes.
 * @returns {CurveSettings}
 */
export function curveSettings() {
  return settings;
}

/**
 * @param {() => void} refresh Draws the page again.
 * @returns {object}
 */
export function curveControls(refresh) {
  /** @param {Partial<CurveSettings>} changes */
  const change = (changes) => {
    settings = { ...settings, ...changes };
    store();
    refresh();
  };
  /** @param {{target: HTMLInputElement}} event */
  const changeSmoothing = ({ target }) => change({ smoothing: target.valueAsNumber });
  /** @param {{target: HTMLInputElement}} event */
  const changeScale = ({ target }) => change({ isLogarithmic: target.checked });

  const slider = h('input', {
    type: 'range',
    min: 0,
    max: MAX_SMOOTHING,
    step: 0.01,
    value: String(settings.smoothing),
    on: { input: changeSmoothing },
  });
  const weight = h('span', { 'aria-hidden': 'true' }, settings.smoothing.toFixed(2));
  const checkbox = h('input', {
    type: 'checkbox',
    checked: settings.isLogarithmic,
    on: { change: changeScale },
  });
  return h('div', { class: 'curve-controls' },
    h('label', null, 'Smoothing', slider, weight),
    h('label', null, checkbox, 'Log scale'));
}

/** @returns {CurveSettings} */
function load() {
  try {
    const { smoothing, isLogarithmic } = JSON.parse(localStorage.getItem(STORAGE_KEY) ?? '{}');
    const isValid = typeof smoothing === 'number' && smoothing >= 0 && smoothing <= MAX_SMOOTHING;
    return { smoothing: isValid ? smoothing : 0, isLogarithmic: isLogarithmic === true };
  } catch {
    return { smoothing: 0, isLogarithmic: false };
  }
}

function store() {
  try {
    localStorage.setItem(STORAGE_KEY, JSON.stringify(settings));
  } catch {
    // Without storage, the settings last until the page is loaded again.
  }
}
