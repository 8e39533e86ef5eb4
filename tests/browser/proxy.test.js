// Behind a reverse proxy with a prefix, nothing leaves that prefix.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { openPage } from './browser.js';
import { JOB, PAGES, openAll } from './every_page.js';
import { startProxy } from './fixture/proxy.js';
import { stepMoves } from './steps.js';

const shared = openAll();

/** A page whose relative addresses are below the prefix. Any stray request fails the test. */
async function openProxied(t, prefix) {
  const proxy = await startProxy(shared.fixture.address, prefix);
  const { page, troubles, close } = await openPage(shared.browser, proxy.root);
  t.after(async () => {
    await close();
    await proxy.close();
    assert.deepEqual([...proxy.strays, ...troubles], []);
  });
  return { page, root: proxy.root };
}

test('pages of every depth open below the prefix, and all their links stay there', async (t) => {
  const { page, root } = await openProxied(t);
  const pages = { ...PAGES, '/nodes/gpu-03/': PAGES['/nodes/gpu-03'], '/jobs/a/b/c': PAGES['/nowhere'] };
  for (const path of ['/', '/jobs', '/nodes/gpu-03/', '/jobs/a/b/c']) {
    await page.goto(`.${path}`);
    await page.getByText(pages[path]).first().waitFor();
    const urls = await page.locator('[href], [src]').evaluateAll((all) => all.map((one) => one.href ?? one.src));
    assert.deepEqual(urls.filter((url) => !url.startsWith(root)), [], path);
  }
});

test('a deep link opens a job at its logs', async (t) => {
  const { page } = await openProxied(t);
  await page.goto(`./jobs/${JOB}/logs`);
  await page.getByText(PAGES[`/jobs/${JOB}`]).waitFor();
  await page.waitForFunction(() => scrollY > 0 && document.getElementById('logs').getBoundingClientRect().top < innerHeight);
  await page.reload();
  await stepMoves(page);
});

test('links, history, streams and actions work below a prefix that looks like a page', async (t) => {
  const { page, root } = await openProxied(t, '/jobs/assets/my%20cluster/');
  await page.goto('./');
  await page.evaluate(() => { window.isFirstLoad = true; });
  await page.getByRole('link', { name: 'Jobs', exact: true }).click();
  await page.locator('[aria-current=page]', { hasText: 'Jobs' }).waitFor();
  await page.getByRole('searchbox').fill('resnet50');
  await page.getByText(/^2 found in /).waitFor();
  await page.getByRole('link', { name: JOB }).click();
  assert.equal(page.url(), `${root}jobs/${JOB}`);
  await stepMoves(page);
  shared.fixture.happens({ kind: 'evaluated', text: 'sent through the proxy', job: JOB });
  await page.getByText('sent through the proxy').waitFor();
  await page.goBack();
  await page.getByRole('searchbox').waitFor();
  assert.equal(page.url(), `${root}jobs?text=resnet50`);
  await page.goForward();
  await page.getByRole('link', { name: 'Logs', exact: true }).click();
  assert.equal(page.url(), `${root}jobs/${JOB}#logs`);
  assert.ok(await page.evaluate(() => window.isFirstLoad), 'no link loaded the document again');
  await page.reload();
  await page.getByRole('button', { name: 'Cancel job' }).click();
  await page.getByLabel('Reason').fill('wrong data');
  await page.getByRole('dialog').getByRole('button', { name: 'Cancel job' }).click();
  await page.getByText('cancelled: wrong data').waitFor();
});
