// Windows of every width, and names of every length: all of it fits.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { openPage } from './browser.js';
import { PAGES, openAll, tooWide } from './every_page.js';
import { startFixture } from './fixture/server.js';

const shared = openAll();

test('no page scrolls sideways, however wide the window is', async () => {
  const { page, close } = await openPage(shared.browser, shared.fixture.address);
  for (const path of Object.keys(PAGES)) {
    await page.goto(path);
    await page.getByText(PAGES[path]).first().waitFor();
    for (const width of [320, 480, 701, 900, 1141, 1361, 1920]) {
      await page.setViewportSize({ width, height: 900 });
      assert.equal(await tooWide(page), 0, `${path} at ${width} px`);
    }
  }
  await close();
});

test('the longest names cover nothing', async (t) => {
  const named = await startFixture({ isLong: true });
  t.after(() => named.close());
  const { jobs, nodes } = named.cluster;
  for (const one of jobs) one.owner = 'maximiliane.wolkenstein-rodenegg'.repeat(2);
  const [job, waits] = [121, 123].map((number) => jobs[number - 1].id);
  const { page, close } = await openPage(shared.browser, named.address);
  for (const path of ['/', '/jobs', `/jobs/${job}`, '/nodes', `/nodes/${nodes[1].node}`, `/compare?a=${job}&b=${waits}`]) {
    await page.goto(path);
    await page.locator(path === '/jobs' ? '.parameters' : '.table').first().waitFor();
    for (const width of [360, 768, 1141, 1361]) {
      await page.setViewportSize({ width, height: 900 });
      assert.equal(await tooWide(page), 0, `${path} at ${width} px`);
      assert.deepEqual(await spilling(page), [], `${path} at ${width} px`);
    }
  }
  await close();
});

test('a click reaches an element that moves between the press and the release', async () => {
  const { page, close } = await openPage(shared.browser, shared.fixture.address);
  await page.goto('/nowhere');
  await page.getByText(PAGES['/nowhere']).waitFor();
  await page.evaluate(() => window.addEventListener('mousedown', () => document.body.style.setProperty('translate', '0 200px')));
  await page.getByRole('link', { name: 'Jobs', exact: true }).click();
  assert.equal(new URL(page.url()).pathname, '/jobs');
  await close();
});

/** What stands in cells of tables and reaches out of them. */
function spilling(page) {
  return page.evaluate(() => [...document.querySelectorAll('.table :is(th, td) *')]
    .filter((part) => part.getBoundingClientRect().right > part.closest('th, td').getBoundingClientRect().right + 1)
    .map((part) => part.textContent));
}
