// A job's productive and lost time.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { openPage } from './browser.js';
import { JOB, openAll } from './every_page.js';

const shared = openAll();

test('a job shows both periods, each with the cure of its largest loss as text', async () => {
  const { page, troubles, close } = await openPage(shared.browser, shared.fixture.address);
  await page.goto(`/jobs/${JOB}`);
  const panel = page.getByRole('region', { name: 'Time', exact: true });
  await panel.getByText('75.0%of the last 10 minutes').waitFor();
  assert.deepEqual(await panel.locator('.cure').allTextContents(), [
    `Largest loss, waiting for data: raise training.data_threads; convoy profile ${JOB} shows what makes loading slow.`,
    'Largest loss, slow workers: drain a node that stays <b>slow</b>.',
  ]);
  assert.deepEqual(await panel.locator('.legend').last().locator('small').allTextContents(), ['75.0%', '20.0%', '5.0%']);
  assert.deepEqual(troubles, []);
  await close();
});
