// Everything that matters can be done without a mouse.

import assert from 'node:assert/strict';
import { after, before, beforeEach, afterEach, test } from 'node:test';

import { launch, openPage } from './browser.js';
import { startFixture } from './fixture/server.js';

const JOB = 'imagenet-resnet50-121';

let browser;
let fixture;
let page;
let troubles;
before(async () => {
  browser = await launch();
});
after(() => browser.close());
beforeEach(async () => {
  fixture = await startFixture();
  ({ page, troubles } = await openPage(browser, fixture.address));
});
afterEach(async () => {
  await page.context().close();
  await fixture.close();
});

/** Presses Tab until `name` has the focus. */
async function tabTo(name) {
  const found = [];
  for (let press = 0; press < 120; press += 1) {
    await page.keyboard.press('Tab');
    const focused = await page.evaluate(() => {
      const { ariaLabel, textContent, placeholder } = document.activeElement;
      return ariaLabel ?? (textContent.trim() || placeholder);
    });
    if (focused === name) return;
    found.push(focused);
  }
  assert.fail(`Tab never comes to ${name}, only to ${found.join(', ')}`);
}

const focused = () => page.evaluate(() => document.activeElement.textContent);

test('the first Tab offers to skip to the content', async () => {
  await page.goto('/');
  await page.getByRole('link', { name: JOB }).first().waitFor();
  await page.keyboard.press('Tab');
  assert.equal(await focused(), 'Skip to content');
  await page.keyboard.press('Enter');
  await page.keyboard.press('Tab');
  assert.ok(await page.evaluate(() => document.querySelector('main').contains(document.activeElement)));
});

test('who goes to another page begins at its heading', async () => {
  await page.goto('/');
  await tabTo('Jobs');
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { name: 'Jobs', level: 1 }).waitFor();
  assert.equal(await focused(), 'Jobs');
  await page.getByRole('link', { name: JOB }).waitFor();
  await tabTo(JOB);
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { name: JOB, level: 1 }).waitFor();
  assert.equal(await page.title(), `${JOB} · Convoy`);
  await page.goBack();
  await page.getByRole('heading', { name: 'Jobs', level: 1 }).waitFor();
  assert.deepEqual(troubles, []);
});

test('what has the focus is not hidden behind the head of the page', async () => {
  await page.goto('/jobs');
  await page.getByRole('link', { name: JOB }).waitFor();
  await tabTo('cifar10-resnet18-99');
  for (let press = 0; press < 30; press += 1) {
    await page.keyboard.press('Shift+Tab');
    const isHidden = await page.evaluate(() => document.activeElement.getBoundingClientRect().top < document.querySelector('.top').getBoundingClientRect().bottom);
    assert.ok(!isHidden, await focused());
  }
});

test('a job is cancelled with a reason, and not without', async () => {
  await page.goto(`/jobs/${JOB}`);
  await page.getByRole('button', { name: 'Cancel job' }).waitFor();
  await tabTo('Cancel job');
  await page.keyboard.press('Enter');
  const dialog = page.getByRole('dialog', { name: `Cancel ${JOB}?` });
  await dialog.waitFor();
  await page.keyboard.press('Enter');
  assert.deepEqual(fixture.orders, [], 'a reason is missing');
  await page.keyboard.type('wrong data');
  await page.keyboard.press('Enter');
  await dialog.waitFor({ state: 'detached' });
  assert.deepEqual(fixture.orders, [{ method: 'POST', kind: 'jobs', id: JOB, what: 'cancel', reason: 'wrong data' }]);
  await page.getByText('cancelled: wrong data').waitFor();
});

test('Escape leaves a question, and the focus is where it was', async () => {
  await page.goto('/nodes/gpu-01');
  await page.getByRole('button', { name: 'Drain' }).waitFor();
  await tabTo('Drain');
  await page.keyboard.press('Enter');
  await page.getByRole('dialog').waitFor();
  await page.keyboard.press('Escape');
  await page.getByRole('dialog').waitFor({ state: 'detached' });
  assert.equal(await focused(), 'Drain');
  assert.deepEqual(fixture.orders, []);
});

test('a node drains, and accepts workers again', async () => {
  await page.goto('/nodes/gpu-01');
  await page.getByRole('button', { name: 'Drain' }).press('Enter');
  await page.getByRole('dialog').waitFor();
  await page.keyboard.type('new disks');
  await page.keyboard.press('Enter');
  await page.getByRole('button', { name: 'Undo drain' }).press('Enter');
  await page.getByRole('button', { name: 'Drain' }).waitFor();
  assert.deepEqual(fixture.orders.map(({ method, reason }) => [method, reason]), [['POST', 'new disks'], ['DELETE', null]]);
});

test('a lost node is removed once somebody confirms it', async () => {
  await page.goto('/nodes/gpu-05');
  await page.getByRole('button', { name: 'Remove' }).press('Enter');
  const dialog = page.getByRole('dialog', { name: 'Remove gpu-05?' });
  await dialog.waitFor();
  assert.deepEqual(fixture.orders, []);
  await dialog.getByRole('button', { name: 'Remove' }).press('Enter');
  await page.getByRole('link', { name: 'gpu-04' }).waitFor();
  assert.equal(await page.getByRole('link', { name: 'gpu-05' }).count(), 0);
  assert.deepEqual(fixture.orders.map(({ method, id }) => [method, id]), [['DELETE', 'gpu-05']]);
});

test('typing looks for jobs, keeps the focus and stands in the address', async () => {
  await page.goto('/jobs');
  await page.getByRole('link', { name: JOB }).waitFor();
  await tabTo('Search id, state or reason');
  await page.keyboard.type('resnet18 failed');
  await page.getByText(/found in \d+ jobs/).waitFor();
  assert.equal(new URL(page.url()).searchParams.get('text'), 'resnet18 failed');
  assert.equal(await page.evaluate(() => document.activeElement.value), 'resnet18 failed');
  assert.deepEqual(await page.locator('tbody th a').allTextContents(), ['cifar10-resnet18-102', 'cifar10-resnet18-51']);
});

test('two jobs are chosen and compared', async () => {
  await page.goto('/jobs');
  for (const job of ['fashion-mnist-118', 'cifar10-resnet18-120']) await page.getByRole('checkbox', { name: `Compare ${job}` }).press('Space');
  await page.getByRole('link', { name: 'Compare' }).press('Enter');
  await page.getByText('Both jobs ended with bit-identical weights.').waitFor();
  assert.deepEqual(troubles, []);
});

test('arrow keys read a chart', async () => {
  await page.goto(`/jobs/${JOB}`);
  const chart = page.getByRole('group', { name: 'Loss: use the arrow keys to read values' });
  await chart.locator('canvas').waitFor();
  await chart.press('Home');
  await page.locator('.chart-at', { hasText: 'step 21' }).first().waitFor();
  await chart.press('ArrowRight');
  await page.locator('.chart-at', { hasText: 'step 42' }).first().waitFor();
});

test('the theme is kept', async () => {
  await page.emulateMedia({ colorScheme: 'light' });
  await page.goto('/');
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await page.getByRole('button', { name: 'Dark theme' }).press('Enter');
  const dark = await background();
  assert.notEqual(dark, light);
  await page.reload();
  await page.getByRole('button', { name: 'Dark theme', pressed: true }).waitFor();
  assert.equal(await background(), dark);
});
