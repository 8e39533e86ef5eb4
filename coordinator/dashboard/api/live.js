// What changes while somebody looks at it.

import { toUrl } from '../address.js';
import { Refused, insist } from './ask.js';
import { link } from './link.js';
import { pause, seen } from './wait.js';

const FIRST_PAUSE_MS = 500;
const LONGEST_PAUSE_MS = 5_000;

/**
 * Asks every so often, and hands over each answer. `path` may be a function, for questions that depend on what was answered. `take` returns
 * false to end it; `refused` is told why asking is no use.
 */
export async function watch(path, { signal, everyMs, take, refused = () => {} }) {
  while (!signal.aborted) {
    try {
      const answer = await insist(typeof path === 'function' ? path() : path, { signal });
      if (signal.aborted || take(answer) === false) return;
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      return refused(error);
    }
    await pause(everyMs, signal);
  }
}

/**
 * Takes server-sent events named `event`, on a connection that is made anew whenever it breaks. `path(last)` gets the id of the last one
 * that came, or null, so that none is missed. `take` returns false to end it.
 */
export async function follow(path, { signal, event, take }) {
  const source = Symbol(event);
  let last = null;
  let pauseMs = FIRST_PAUSE_MS;
  const came = (message) => {
    last = message.lastEventId || last;
    pauseMs = FIRST_PAUSE_MS;
    return take(JSON.parse(message.data)) !== false;
  };
  while (!signal.aborted) {
    await seen(signal);
    const isOver = signal.aborted || !(await broken(path(last), { signal, event, came, source }));
    if (isOver) break;
    await pause(pauseMs, signal);
    pauseMs = Math.min(2 * pauseMs, LONGEST_PAUSE_MS);
  }
  link.works(source);
}

/** Resolves when the connection ends: true if it is to be made anew, false if nobody needs it any more. */
function broken(path, { signal, event, came, source }) {
  return new Promise((resolve) => {
    const stream = new EventSource(toUrl(path));
    const ended = new AbortController();
    const end = (isBroken) => {
      stream.close();
      ended.abort();
      resolve(isBroken);
    };
    let openedAt = 0;
    stream.addEventListener('open', () => {
      openedAt = Date.now();
      link.works(source);
    });
    stream.addEventListener(event, (message) => came(message) || end(false));
    stream.addEventListener('error', () => {
      link.fails(source);
      end(true);
    });
    // A host that vanished does not even say that it is gone: where others were lost and are back, older connections may be dead.
    link.onChange((since) => since !== null && openedAt < since && end(true), ended.signal);
    document.addEventListener('visibilitychange', () => document.hidden && end(true), { signal: ended.signal });
    signal.addEventListener('abort', () => end(false), { signal: ended.signal });
  });
}
