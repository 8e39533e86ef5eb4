// A browser for tests, and pages that remember what went wrong in them.

import { accessSync, constants } from 'node:fs';
import { delimiter, join } from 'node:path';

import { chromium } from 'playwright-core';

import { capturePointerOnPress } from './click.js';
import { recordPage } from './page_log.js';

/** The fastest comes first. */
const NAMES = ['chromium-headless-shell', 'chromium', 'chromium-browser', 'google-chrome', 'google-chrome-stable'];

/**
 * The limit of each wait, which only ends a test that hangs. Playwright's own 30 s are too few: beside
 * the other suites, a page can take ten times as long as on an idle machine.
 */
const WAIT_TIMEOUT_MS = 300_000;

/** The widths that pages are made for, in CSS pixels. */
export const SIZES = { narrow: { width: 360, height: 780 }, wide: { width: 1440, height: 900 } };

/** The browser that CONVOY_CHROMIUM names, or the first of `NAMES` on PATH. */
export function launch() {
  const folders = (process.env.PATH ?? '').split(delimiter);
  const found = process.env.CONVOY_CHROMIUM ?? NAMES.flatMap((name) => folders.map((folder) => join(folder, name))).find(isProgram);
  if (!found) throw new Error('there is no Chromium on PATH: install Debian\'s package chromium-headless-shell, or name one in CONVOY_CHROMIUM');
  return chromium.launch({ executablePath: found, args: ['--disable-background-networking', '--disable-component-update', '--disable-sync', '--no-first-run'] });
}

function isProgram(path) {
  try {
    accessSync(path, constants.X_OK);
    return true;
  } catch {
    return false;
  }
}

/** A new page with `troubles`: what its console complained of, errors that nobody caught, and requests that failed or left for another host. */
export async function openPage(browser, address, options = {}) {
  const context = await browser.newContext({ baseURL: address, viewport: SIZES.wide, ...options });
  context.setDefaultTimeout(WAIT_TIMEOUT_MS);
  const page = await context.newPage();
  recordPage(page);
  await capturePointerOnPress(page);
  const troubles = [];
  page.on('console', (message) => ['error', 'warning'].includes(message.type()) && troubles.push(message.text()));
  page.on('pageerror', (error) => troubles.push(String(error)));
  page.on('response', (response) => response.status() >= 400 && troubles.push(`${response.status()} ${response.url()}`));
  page.on('request', (request) => !request.url().startsWith(address) && troubles.push(`asked elsewhere: ${request.url()}`));
  // Who leaves a page ends what it asked for: that is no failure.
  page.on('requestfailed', (request) => request.failure()?.errorText !== 'net::ERR_ABORTED' && troubles.push(`failed: ${request.url()}: ${request.failure()?.errorText}`));
  return { page, troubles, close: () => context.close() };
}
