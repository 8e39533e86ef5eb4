// Records what happens in pages, and prints it when a test fails.

import { afterEach } from 'node:test';

/** A page that polls makes many entries. The newest are closest to the failure. */
const MAX_ENTRIES = 60;

/** The logs of open pages, and of those that the current test has closed. */
const logs = new Set();

/** A page's navigations, console output, uncaught errors, and failed or unanswered requests. */
class PageLog {
  #entries = [];
  /** The start time of each request that has not ended. */
  #pending = new Map();

  /** @param {import('playwright-core').Page} page */
  constructor(page) {
    this.page = page;
    page.on('framenavigated', (frame) => this.#add(`opened ${frame.url()}`));
    page.on('console', (message) => this.#add(`console ${message.type()}: ${message.text()}`));
    page.on('pageerror', (error) => this.#add(`uncaught: ${error.stack || error}`));
    page.on('crash', () => this.#add('the page crashed'));
    page.on('request', (request) => this.#pending.set(request, now()));
    page.on('requestfinished', (request) => this.#pending.delete(request));
    page.on('requestfailed', (request) => {
      this.#pending.delete(request);
      this.#add(`failed: ${describe(request)}: ${request.failure()?.errorText}`);
    });
    page.on('response', (response) => {
      if (response.status() >= 400) this.#add(`status ${response.status()}: ${describe(response.request())}`);
    });
  }

  #add(text) {
    this.#entries.push(`${now()} ${text}`);
  }

  lines() {
    const omitted = this.#entries.length - MAX_ENTRIES;
    return [
      `log of the page at ${this.page.url()}, until ${now()}:`,
      ...(omitted > 0 ? [`(${omitted} earlier entries omitted)`] : []),
      ...this.#entries.slice(-MAX_ENTRIES),
      ...Array.from(this.#pending, ([request, start]) => `${start} still pending: ${describe(request)}`),
    ];
  }
}

function now() {
  return new Date().toISOString();
}

function describe(request) {
  return `${request.method()} ${request.url()}`;
}

/**
 * Starts the log of a page.
 * @param {import('playwright-core').Page} page
 */
export function recordPage(page) {
  logs.add(new PageLog(page));
}

afterEach((t) => {
  for (const log of logs) {
    if (!t.passed) t.diagnostic(log.lines().join('\n'));
    if (log.page.isClosed()) logs.delete(log);
  }
});
