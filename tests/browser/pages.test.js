// Every page, narrow and wide, light and dark: it opens without a complaint, fits, and is readable for machines that read it aloud.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import axe from 'axe-core';

import { SIZES, openPage } from './browser.js';
import { JOB, PAGES, openAll, tooWide } from './every_page.js';
import { happens } from './fixture/cluster.js';
import { startFixture } from './fixture/server.js';

const shared = openAll();

// Each width and each theme once: colours don't follow from the width.
for (const [size, colorScheme] of [['narrow', 'light'], ['wide', 'dark']]) {
  test(`every page opens, fits and can be read aloud: ${size}, ${colorScheme}`, async () => {
    const { page, troubles, close } = await openPage(shared.browser, shared.fixture.address, { viewport: SIZES[size], colorScheme });
    for (const [path, words] of Object.entries(PAGES)) {
      await page.goto(path);
      await page.getByText(words).first().waitFor();
      assert.deepEqual(troubles, [], path);
      assert.equal(await tooWide(page), 0, `${path} scrolls sideways`);
      assert.deepEqual(await barriers(page), [], path);
    }
    await close();
  });
}

test('a cluster without anything in it says what to do first', async () => {
  const none = await startFixture({ isEmpty: true });
  const { page, troubles, close } = await openPage(shared.browser, none.address);
  await page.goto('/');
  await page.getByText('convoy submit job.toml --workers 2').waitFor();
  await page.goto('/nodes');
  await page.getByText('convoy-agent --config agent.toml').waitFor();
  assert.deepEqual(troubles, []);
  await close();
  await none.close();
});

test('two detectors are compared by their own metrics and test loss', async () => {
  const { page, troubles, close } = await openPage(shared.browser, shared.fixture.address);
  await page.goto('/compare?a=detector-114&b=detector-116');
  await page.getByRole('row', { name: /Test map 0\.4\d\d 0\.2\d\d/ }).waitFor();
  const charts = await page.locator('.chart-field').evaluateAll((all) => all.map((one) => one.ariaLabel.split(':')[0]));
  assert.deepEqual(charts, ['Test map', 'Test loss', 'Test map50', 'Training loss', 'Learning rate', 'Samples/s']);
  await page.goto('/jobs/detector-116');
  await page.locator('#checkpoints').getByText('best kept', { exact: true }).waitFor();
  await page.locator('#checkpoints').getByText('checkpoints.keep_best').waitFor();
  assert.equal(await page.locator('#curves, .figures').getByText(/accuracy/i).count(), 0);
  assert.deepEqual(troubles, []);
  await close();
});

test('any number of jobs is compared, with the keys in which their specs differ', async () => {
  const { page, troubles, close } = await openPage(shared.browser, shared.fixture.address);
  const ids = ['fashion-mnist-118', 'fashion-mnist-119', 'cifar10-resnet18-120'];
  await page.goto(`/compare?job=${ids[0]}&job=${ids[1]}`);
  await page.getByRole('combobox', { name: 'Job 3' }).selectOption(ids[2]);
  await page.locator('#specs').getByRole('columnheader', { name: ids[2] }).waitFor();
  assert.equal(await page.locator('#specs').getByRole('row', { name: /^name / }).getByRole('cell').count(), 3);
  assert.equal(await page.locator('.chart', { hasText: 'Learning rate' }).locator('.chart-value').count(), 3);
  await page.getByRole('combobox', { name: 'Job 1' }).selectOption('');
  await page.waitForURL(`/compare?job=${ids[1]}&job=${ids[2]}`);
  assert.deepEqual(troubles, []);
  await close();
});

test('a job whose inputs are staged shows bytes and time left', async (t) => {
  const fixture = await startFixture();
  t.after(() => fixture.close());
  const job = Object.assign(fixture.cluster.jobs.at(-1), { state: 'forming', staging: { done_bytes: 1.2e9, total_bytes: 4e9, left_ms: 25_000 } });
  const { page, close } = await openPage(shared.browser, fixture.address);
  for (const path of ['/', '/jobs', `/jobs/${job.id}`]) {
    await page.goto(path);
    await page.getByText('1.2 of 4 GB, 25 s left').waitFor();
  }
  await close();
});

test('a job that skips samples says how many', async (t) => {
  const fixture = await startFixture();
  t.after(() => fixture.close());
  const skippedSamples = { train: 3, train_samples: 480, test: 1, test_samples: 12, validation: 0, validation_samples: 0, is_lower_bound: false };
  const job = Object.assign(fixture.cluster.jobs.at(-1), { skippedSamples });
  const { page, close } = await openPage(shared.browser, fixture.address);
  await page.goto(`/jobs/${job.id}`);
  await page.getByText('Skipped as broken or dropped: 3 of 480 training and 1 of 12 test samples').waitFor();
  await close();
});

test('steps that were not finite are explained, and markup in them stays text', async (t) => {
  const fixture = await startFixture();
  t.after(() => fixture.close());
  const notFinite = [3, 4, 8].map((step) => ({ step, text: `step ${step} is not finite: bad data in <img src=x>.png` }));
  const job = Object.assign(fixture.cluster.jobs.at(-1), { notFinite });
  const { page, close } = await openPage(shared.browser, fixture.address);
  await page.goto(`/jobs/${job.id}`);
  await page.getByText(notFinite[0].text).waitFor();
  await page.getByText('1 later step with NaN or infinite values').click();
  await page.getByText(notFinite[2].text).waitFor();
  assert.equal(await page.locator('.not-finite img').count(), 0);
  await close();
});

test('a job of 256 workers shows counts and the odd ones, and all on request', async (t) => {
  const fixture = await startFixture();
  t.after(() => fixture.close());
  const workers = Array.from({ length: 259 }, (_, id) => ({ node: 'gpu-01', slot: id, slow: id === 200 ? 3 : 1, isSpare: id > 256 }));
  Object.assign(workers[256], { gone: 'killed by signal 9', lost: true });
  Object.assign(fixture.cluster.jobs.find(({ id }) => id === JOB), { workers, wanted: 256, shards: 256 });
  for (let worker = 0; worker < 20; worker += 1) happens(fixture.cluster, { kind: 'worker-started', job: JOB, worker, text: 'started' });
  const { page, troubles, close } = await openPage(shared.browser, fixture.address);
  await page.goto(`/jobs/${JOB}`);
  await page.getByText('255 training, 2 spare, 1 lost, 1 slow').waitFor();
  await page.getByText(/100% if a worker is lost/).waitFor();
  await page.getByText('20 workers started').waitFor();
  const rows = page.locator('#workers tbody th');
  assert.deepEqual((await rows.allTextContents()).map((text) => Number(text.match(/\d+/))), [200, 256, 257, 258, 0, 1]);
  await page.getByLabel('Worker', { exact: true }).selectOption('200');
  await page.locator('#logs').getByLabel('Log of worker 200').waitFor();
  await page.getByText('Show all 259').click();
  await rows.nth(258).waitFor();
  assert.deepEqual(troubles, []);
  await close();
});

test('what comes from jobs stays text', async () => {
  const { page, close } = await openPage(shared.browser, shared.fixture.address);
  await page.goto(`/jobs/${JOB}`);
  await page.getByRole('button', { name: 'Log of worker 1' }).click();
  await page.getByText('<i>loss</i> is finite').first().waitFor();
  await page.getByText('<b>coat</b>').first().waitFor();
  assert.equal(await page.locator('pre i, .reason b, #classes b').count(), 0);
  await close();
});

/** What axe finds wrong by WCAG 2.2, level AA. */
async function barriers(page) {
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ['violations'], runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa', 'best-practice'] }));
  return violations.map(({ id, nodes }) => `${id}: ${nodes.map(({ html, failureSummary }) => `${html.slice(0, 160)} ${failureSummary}`).slice(0, 3).join(' | ')}`);
}

test('an epoch is marked only if it differs from its plan', async () => {
  const { page, close } = await openPage(shared.browser, shared.fixture.address);
  const cases = [[null, /Epoch 1 has 96 of 100 samples/], [96, /each with all its planned draws/], [80, /Epoch 1 has 96 of 80 planned draws/]];
  for (const [planned, words] of cases) {
    await page.route('**/history*', async (route) => {
      const history = await (await route.fetch()).json();
      const epochs = [{ epoch: 0, step: 6, samples: 96, planned_draws: planned }];
      await route.fulfill({ json: { ...history, train_samples: 100, epochs } });
    });
    await page.goto(`/jobs/${JOB}`);
    await page.getByText(words).waitFor();
    await page.unrouteAll({ behavior: 'wait' });
  }
  await close();
});
