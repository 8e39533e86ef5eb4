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
