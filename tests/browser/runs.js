// The dashboard of three ended runs, and the report of an evaluation. tests/processes/runs.rs makes them and runs this.

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { pathToFileURL } from 'node:url';

import { launch, openPage } from './browser.js';

const { CONVOY_DASHBOARD_URL: link, CONVOY_REPORT: report, CONVOY_CLASS: markup } = process.env;

let browser;
before(async () => {
  browser = await launch();
});
after(() => browser?.close());

test('three runs are chosen and compared by their learning rates', async () => {
  const { page, troubles } = await openPage(browser, new URL(link).origin);
  await page.goto(link);
  for (const job of ['tiny-1', 'tiny-2', 'tiny-3']) await page.getByRole('checkbox', { name: `Compare ${job}` }).check();
  await page.getByRole('link', { name: 'Compare' }).click();
  await page.locator('#specs').getByRole('row', { name: 'optimizer.learning_rate 0.1 0.02 0.003' }).waitFor();
  assert.equal(await page.locator('#specs tbody tr').count(), 1);
  await page.getByRole('group', { name: /^Learning rate/ }).waitFor();
  const described = page.waitForResponse('**/v1/jobs/tiny-2');
  await page.goto('/jobs/tiny-2');
  assert.equal((await described).headers()['convoy-read-only'], 'true');
  await page.getByRole('group', { name: /^Learning rate/ }).waitFor();
  assert.deepEqual(troubles, []);
});

test('the report is one file, with its mistakes as images and its names as text', async () => {
  const address = pathToFileURL(report).href;
  const { page, troubles } = await openPage(browser, address);
  await page.goto(address);
  assert.deepEqual(await page.locator('#classes tbody th').allTextContents(), [markup, 'plain']);
  const recalls = await page.locator('#classes td:last-child').allTextContents();
  assert.deepEqual(recalls.map(parseFloat).sort(), [0, 100]);
  assert.deepEqual([await page.locator('.matrix .right').textContent(), await page.locator('.matrix .wrong').textContent()], ['12', '12']);
  assert.deepEqual(await page.locator('img').evaluateAll((all) => all.map((image) => image.naturalWidth)), Array(12).fill(320));
  assert.ok((await page.locator('figcaption').first().textContent()).includes(markup));
  assert.deepEqual(troubles, []);
});
