// The dashboard as a real coordinator serves it, while a job trains. Whoever starts the coordinator runs this:
//
//   CONVOY_DASHBOARD_URL=http://127.0.0.1:7700 CONVOY_DASHBOARD_JOB=fashion-mnist-1 node --test coordinator.js
//
// The address may be the link that `convoy dashboard` prints. CONVOY_DASHBOARD_DISTURB is a shell command that is run halfway, such as the
// end of the leader; it must not end the coordinator of the address.

import assert from 'node:assert/strict';
import { execSync } from 'node:child_process';
import { after, before, test } from 'node:test';

import { SIZES, launch, openPage } from './browser.js';
import { startProxy } from './fixture/proxy.js';
import { stepMoves } from './steps.js';

const { CONVOY_DASHBOARD_URL: link, CONVOY_DASHBOARD_JOB: job, CONVOY_DASHBOARD_DISTURB: disturb } = process.env;

let browser;
let page;
let troubles;
before(async () => {
  assert.ok(link && job, 'CONVOY_DASHBOARD_URL and CONVOY_DASHBOARD_JOB must say where the coordinator is, and which job trains');
  browser = await launch();
  ({ page, troubles } = await openPage(browser, new URL(link).origin));
  await page.goto(link);
});
after(() => browser?.close());

test('every page opens and fits in both widths', async () => {
  const id = encodeURIComponent(job);
  await page.goto('/nodes');
  const node = await page.locator('tbody th a').first().getAttribute('href');
  const pages = ['/', '/jobs', `/jobs/${id}`, '/nodes', node, '/cluster', '/events', `/compare?a=${id}&b=${id}`];
  for (const viewport of Object.values(SIZES)) {
    await page.setViewportSize(viewport);
    for (const path of pages) {
      await page.goto(path);
      // Panels come with the first answers.
      await page.locator('main .panel').first().waitFor();
      assert.deepEqual(troubles, [], path);
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth), 0, `${path} scrolls sideways`);
    }
  }
});

test('pages of every depth open behind a reverse proxy with a prefix', async (t) => {
  const { origin, search } = new URL(link);
  const proxy = await startProxy(origin);
  const proxied = await openPage(browser, proxy.root);
  t.after(async () => {
    await proxied.close();
    await proxy.close();
  });
  for (const path of ['', 'jobs', `jobs/${encodeURIComponent(job)}`, `jobs/${encodeURIComponent(job)}/logs`]) {
    await proxied.page.goto(`./${path}${search}`);
    await proxied.page.locator('main .panel').first().waitFor();
    assert.equal(proxied.page.url(), `${proxy.root}${path}`);
  }
  assert.deepEqual([...proxy.strays, ...proxied.troubles], []);
});

test('the steps of a job move, also after what disturbs the coordinators', async () => {
  await page.goto(`/jobs/${encodeURIComponent(job)}`);
  await page.locator('[data-live=step]').waitFor();
  await stepMoves(page);
  await page.locator('.chart canvas').first().waitFor();
  await page.locator('#events li').first().waitFor();
  await page.getByRole('button', { name: /^Log of worker/ }).first().click();
  await page.waitForFunction(() => document.querySelector('pre.log')?.textContent.length > 0);
  assert.deepEqual(troubles, []);
  if (!disturb) return;
  execSync(disturb);
  // The page is never loaded again: what it shows from here on came to it by itself.
  await stepMoves(page);
  await stepMoves(page);
  await page.getByRole('status').filter({ hasText: 'Live' }).waitFor();
});
