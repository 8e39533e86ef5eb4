// Questions to the coordinators, and orders.

import { toUrl } from '../address.js';
import { heard } from './clock.js';
import { link } from './link.js';
import { pause, seen } from './wait.js';

/** An answer that takes longer is lost: the leader answers within milliseconds, and another one is elected in a second. */
const TIMEOUT_MS = 10_000;
/** Pauses before trying again: the first is about what an election takes. */
const FIRST_PAUSE_MS = 500;
const LONGEST_PAUSE_MS = 5_000;
/** How often an order is given before somebody is told that it can't be. */
const ORDER_ATTEMPTS = 8;

/** The coordinators refused, and say why. */
export class Refused extends Error {
  constructor(status, detail) {
    super(detail);
    this.status = status;
  }

  /** Whether the same question may be answered soon. */
  get isPassing() {
    return this.status === 429 || this.status >= 500;
  }
}

/** What follows when this browser may not even look. */
let turnedAway = () => {};
export function onTurnedAway(listener) {
  turnedAway = listener;
}

let hasReadOnlyAccess = false;

/** @returns {boolean} whether the coordinator would reject every change that this browser requests */
export function isReadOnly() {
  return hasReadOnlyAccess;
}

/** One question or order. Throws `Refused`, or what `fetch` throws where nobody answers. */
export async function ask(path, { signal, method = 'GET', headers = {}, body } = {}) {
  const timeout = AbortSignal.timeout(TIMEOUT_MS);
  const response = await fetch(toUrl(path), {
    method,
    signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
    headers: body ? { 'content-type': 'application/json', ...headers } : headers,
    body: body && JSON.stringify(body),
  });
  heard(response);
  if (response.ok) hasReadOnlyAccess = response.headers.has('convoy-read-only');
  const text = await response.text();
  if (response.ok) return text === '' ? null : JSON.parse(text);
  const refused = new Refused(response.status, detail(text) ?? `${response.status} ${response.statusText}`);
  if (response.status === 401 || (response.status === 403 && method === 'GET')) turnedAway(refused);
  throw refused;
}

function detail(text) {
  try {
    return JSON.parse(text).detail;
  } catch {
    return undefined;
  }
}

/**
 * Asks until there is an answer; throws `Refused` where asking again is no use. Undefined once `signal` ended it. While there is no leader the
 * copy of the coordinator that was asked is better than nothing, or than what was known when there was one.
 */
export async function insist(path, { signal }) {
  const source = Symbol(path);
  let pauseMs = FIRST_PAUSE_MS;
  try {
    for (;;) {
      await seen(signal);
      if (signal.aborted) return undefined;
      try {
        const answer = await ask(path, { signal });
        link.answeredBy('leader');
        return answer;
      } catch (error) {
        if (signal.aborted) return undefined;
        if (error instanceof Refused && !error.isPassing) throw error;
        const copy = error.status === 503 ? await copyOf(path, signal) : undefined;
        if (copy !== undefined) return copy;
        link.fails(source);
        if (!(error instanceof Refused)) link.answeredBy('nobody');
      }
      await pause(pauseMs, signal);
      pauseMs = Math.min(2 * pauseMs, LONGEST_PAUSE_MS);
    }
  } finally {
    link.works(source);
  }
}

/** What a coordinator knows that has no leader to ask; undefined where it can't say. */
async function copyOf(path, signal) {
  try {
    const copy = await ask(`${path}${path.includes('?') ? '&' : '?'}stale=ok`, { signal });
    link.answeredBy('copy');
    return copy;
  } catch {
    return undefined;
  }
}

/** Gives an order, again where nobody answers or leads. It has a key, so that it is carried out once all the same. Throws `Refused`. */
export async function order(path, { method = 'POST', body } = {}) {
  const headers = { 'idempotency-key': crypto.getRandomValues(new Uint32Array(4)).join('-') };
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await ask(path, { method, headers, body });
    } catch (error) {
      const isRefused = error instanceof Refused;
      if (isRefused && (!error.isPassing || attempt === ORDER_ATTEMPTS)) throw error;
      if (attempt === ORDER_ATTEMPTS) throw new Refused(0, 'No coordinator is responding. Check whether the action took effect before you try again.');
      await pause(FIRST_PAUSE_MS);
    }
  }
}
