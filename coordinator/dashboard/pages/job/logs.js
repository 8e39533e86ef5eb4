// The log of one worker at a time, as it is written.

import { Refused, ask } from '../../api/ask.js';
import { pause, seen } from '../../api/wait.js';
import { empty, panel, problem } from '../../parts/panel.js';
import { MAX_ROWS } from '../../parts/summary.js';
import { isOver } from '../../parts/state.js';
import { draw, h, widget } from '../../view/draw.js';
import { bytes } from '../../view/words.js';

const TAIL_LINES = 300;
const EVERY_MS = 1_000;
/** What is kept of a log, in letters: a browser scrolls more than that slowly. */
const MOST_LETTERS = 1 << 20;
/** Colours of terminals. */
const ESCAPES = /\x1b\[[0-9;]*m/g;

/** `jobNow()` is the job as it is known by now. */
export function makeLogs({ path, jobNow, signal, refresh }) {
  let worker = null;
  let parts = [];
  let read = null;
  let refused = null;
  let words = '';
  let reading = new AbortController();

  async function follow() {
    reading.abort();
    reading = new AbortController();
    const own = AbortSignal.any([signal, reading.signal]);
    let life = null;
    while (!own.aborted) {
      const next = lifeOf(jobNow(), worker);
      if (next !== life) [life, parts, read, refused] = [next, [], null, null];
      const isWhole = read?.is_complete && read.next >= read.length;
      if (isOver(jobNow()) && (isWhole || refused?.isPassing === false)) return;
      await seen(own);
      const hasMore = !isWhole && (await readOn(own));
      if (!hasMore) await pause(EVERY_MS, own);
    }
  }

  /** Reads what follows; whether there is more already. A log lies on its node: that this is gone says nothing about the coordinators. */
  async function readOn(own) {
    try {
      const from = read ? `offset=${read.next}` : `tail=${TAIL_LINES}`;
      const part = await ask(`${path}/logs/${worker}?${from}`, { signal: own });
      take(part);
      return part.next < part.length;
    } catch (error) {
      if (own.aborted || !(error instanceof Refused)) return false;
      refused = error;
      refresh();
      return false;
    }
  }

  function take(part) {
    const isNews = part.text !== '' || part.is_complete !== read?.is_complete || refused;
    [read, refused] = [part, null];
    if (part.text !== '') parts.push({ offset: part.offset, text: part.text.replaceAll(ESCAPES, '') });
    const letters = () => parts.reduce((sum, { text }) => sum + text.length, 0);
    while (parts.length > 1 && letters() > MOST_LETTERS) parts.shift();
    if (isNews) refresh();
  }

  return {
    show(next) {
      worker = next;
      follow();
      refresh();
    },

    view({ workers }) {
      const written = workers.filter(({ log }) => log);
      if (written.length === 0) return panel({ name: 'Logs', id: 'logs' }, empty('No logs yet.'));
      const search = (event) => {
        words = event.target.value;
        refresh();
      };
      return panel({ name: 'Logs', id: 'logs', beside: worker !== null && read && status(read) },
        h('div', { class: 'filters' },
          written.length > MAX_ROWS && h('select', { 'aria-label': 'Worker', value: String(worker ?? ''), on: { change: ({ target }) => this.show(Number(target.value)) } },
            h('option', { value: '', disabled: true }, 'Choose a worker'), written.map(({ worker: one }) => h('option', { key: one, value: String(one) }, `Worker ${one}`))),
          written.length <= MAX_ROWS && h('div', { class: 'choices', role: 'group', 'aria-label': 'Worker' }, written.map(({ worker: one }) =>
            h('button', { key: one, type: 'button', 'aria-pressed': String(one === worker), on: { click: () => this.show(one) } }, `Worker ${one}`))),
          worker !== null && h('label', { class: 'grows' }, h('span', { class: 'unseen' }, 'Filter lines'), h('input', { type: 'search', placeholder: 'Filter lines', value: words, on: { input: search } }))),
        refused && problem(refused),
        worker === null ? empty('Choose a worker to read its log.') : widget(makeText, { parts, words, worker }, `log-${worker}`));
    },
  };
}

/** A worker's next life writes another log. */
function lifeOf({ workers }, wanted) {
  return workers.find(({ worker }) => worker === wanted)?.incarnation ?? null;
}

function status({ is_complete: isComplete, length }) {
  return `${bytes(length)}, ${isComplete ? 'worker has exited' : 'following'}`;
}

/** Stays at the end while somebody is there, and leaves alone who reads further up. */
function makeText(first) {
  const element = document.createElement('pre');
  element.className = 'log';
  element.tabIndex = 0;
  element.setAttribute('aria-label', `Log of worker ${first.worker}`);
  const update = ({ parts, words }) => {
    const isAtEnd = element.scrollHeight - element.scrollTop - element.clientHeight < 4;
    const shown = words ? matching(parts, words) : parts;
    draw(element, shown.map(({ offset, text }) => h('span', { key: offset }, text)));
    if (isAtEnd) element.scrollTop = element.scrollHeight;
  };
  update(first);
  queueMicrotask(() => { element.scrollTop = element.scrollHeight; });
  return { element, update, remove() {} };
}

function matching(parts, words) {
  const lines = parts.map(({ text }) => text).join('').split('\n');
  const found = lines.filter((line) => line.toLowerCase().includes(words.toLowerCase()));
  return [{ offset: 'found', text: found.length > 0 ? found.join('\n') : 'No matching lines.' }];
}
