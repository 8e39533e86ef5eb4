// Clusters with users: who owns a job, and what those see who are refused.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { openPage } from './browser.js';
import { JOB, openAll } from './every_page.js';

const shared = openAll();

async function open(t) {
  const { page, close } = await openPage(shared.browser, shared.fixture.address);
  t.after(close);
  return page;
}

test('owners are shown as text, and only in lists that have one', async (t) => {
  const page = await open(t);
  const { jobs } = shared.fixture.cluster;
  const owner = '<b>ada</b>';
  jobs.find(({ id }) => id === JOB).owner = owner;
  jobs.find(({ id }) => id === 'fashion-mnist-119').owner = null;
  const columns = page.getByRole('columnheader', { name: 'Owner' });
  for (const path of ['/', '/jobs']) {
    await page.goto(path);
    await page.getByRole('row', { name: JOB }).getByText(owner).waitFor();
    assert.equal(await columns.count(), 1, path);
  }
  await page.goto('/jobs?state=over');
  await page.getByRole('link', { name: 'fashion-mnist-119' }).click({ trial: true });
  assert.equal(await columns.count(), 0);
  await page.goto(`/jobs/${JOB}`);
  await page.getByText(`Owner: ${owner}`).waitFor();
  await page.goto('/jobs/fashion-mnist-119');
  await page.getByRole('link', { name: 'Compare' }).waitFor();
  assert.equal(await page.getByText('Owner').count(), 0);
});

/** Answers the requests that `isRefused` picks as a coordinator refuses them. */
function refuse(page, status, detail, isRefused) {
  const problem = { status, contentType: 'application/problem+json', body: JSON.stringify({ status, detail }) };
  return page.route('**/*', (route) => (isRefused(route.request()) ? route.fulfill(problem) : route.fallback()));
}

const isAction = (request) => request.method() !== 'GET';

async function expectSignIn(page, detail) {
  await page.getByRole('alert').getByText(detail).waitFor();
  await page.getByText('convoy dashboard', { exact: true }).waitFor();
  await page.getByText('prints a new link').waitFor();
}

test('a forbidden action shows why, and the page stays', async (t) => {
  const page = await open(t);
  const detail = '<i>bob</i> is a viewer, and may change nothing';
  await refuse(page, 403, detail, isAction);
  const { nodes } = shared.fixture.cluster;
  const node = (state) => `/nodes/${nodes.find((one) => one.state === state).node}`;
  const actions = [
    [`/jobs/${JOB}`, 'Cancel job', 'reason'], [`/jobs/${JOB}`, 'Pause job', 'reason'], ['/jobs/fashion-mnist-119', 'Resume job'],
    [node('alive'), 'Drain', 'reason'], [node('drains'), 'Undo drain'], [node('lost'), 'Remove', 'confirmation'],
  ];
  for (const [path, name, asksFor] of actions) {
    await page.goto(path);
    await page.getByRole('button', { name, exact: true }).click();
    if (asksFor === 'reason') await page.getByLabel('Reason').fill('because');
    if (asksFor) await page.getByRole('dialog').getByRole('button', { name }).click();
    await page.getByRole('alert').getByText(detail).waitFor();
    assert.equal(await page.locator('h1').textContent(), path.split('/').at(-1));
  }
});

test('read-only access offers no actions', async (t) => {
  const page = await open(t);
  await page.route('**/v1/**', async (route) => {
    if (!/\/v1\/(jobs|nodes)\/[^/]+$/.test(route.request().url())) return route.abort();
    const response = await route.fetch();
    return route.fulfill({ response, headers: { ...response.headers(), 'convoy-read-only': 'true' } });
  });
  for (const path of [`/jobs/${JOB}`, '/jobs/fashion-mnist-119', `/nodes/${shared.fixture.cluster.nodes[0].node}`]) {
    await page.goto(path);
    await page.locator('.actions').first().waitFor({ state: 'attached' });
    assert.equal(await page.getByRole('button', { name: /^(Resume job|Pause job|Cancel job|Drain|Undo drain|Remove)$/ }).count(), 0, path);
  }
  await page.unrouteAll({ behavior: 'ignoreErrors' });
});

test('a token that is revoked while a page is open shows why, also on the next page', async (t) => {
  const page = await open(t);
  const detail = 'the token of <i>bob</i> was revoked';
  await page.goto('/jobs/fashion-mnist-119');
  await refuse(page, 401, detail, isAction);
  await page.getByRole('button', { name: 'Resume job' }).click();
  await expectSignIn(page, detail);
  await refuse(page, 401, 'the token expired', (request) => request.url().includes('/v1/'));
  await page.getByRole('link', { name: 'Overview' }).click();
  await expectSignIn(page, 'the token expired');
});

test('a refused sign-in link shows why, and its token leaves the address', async (t) => {
  const page = await open(t);
  const detail = 'the token expired 60 s ago';
  await refuse(page, 401, detail, (request) => request.url().endsWith('?token=old') && !request.isNavigationRequest());
  await page.goto('/jobs?token=old');
  await expectSignIn(page, detail);
  assert.equal(page.url(), `${shared.fixture.address}/jobs`);
});
