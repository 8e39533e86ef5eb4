// The panel with the images of a script.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { openPage } from './browser.js';
import { JOB, openAll } from './every_page.js';

const shared = openAll();
const MARKUP = '../<b>a&b</b>';

test('images follow a running job, names stay text, and keys choose the step', async (t) => {
  const { page, troubles, close } = await openPage(shared.browser, shared.fixture.address);
  t.after(close);
  const job = shared.fixture.cluster.jobs.find(({ id }) => id === JOB);
  // Evaluations come only when the test says so.
  shared.fixture.cluster.isStill = true;
  const lists = [];
  page.on('request', (request) => request.url().includes('/images?') && lists.push(request.url()));
  const firstList = page.waitForResponse(/\/images\?/);
  await page.goto(`/jobs/${JOB}`);
  await firstList;
  const panel = page.getByRole('region', { name: 'Images' });
  assert.equal(await panel.count(), 0);

  const evaluate = () => {
    job.step += Math.ceil(job.steps / job.epochs);
  };
  const image = (name, step) => panel.getByAltText(`${name} at step ${step}`, { exact: true });
  job.images = { [MARKUP]: [10, 20], early: [10] };
  evaluate();
  await image(MARKUP, 20).scrollIntoViewIfNeeded();
  await image(MARKUP, 20).evaluate((element) => element.decode());
  await image('early', 10).waitFor();
  assert.equal(await panel.locator('b').count(), 0);

  const slider = panel.getByRole('slider', { name: 'Step' });
  await slider.press('ArrowLeft');
  await image(MARKUP, 10).waitFor();
  job.images[MARKUP].push(30);
  evaluate();
  await panel.locator('input[max="2"]').waitFor();
  assert.equal(await slider.getAttribute('aria-valuetext'), 'step 10');
  await slider.press('End');
  await image(MARKUP, 30).waitFor();

  assert.deepEqual(lists.map((url) => url.split('=')[1]), ['0', '0', '20']);
  assert.deepEqual(troubles, []);
});
