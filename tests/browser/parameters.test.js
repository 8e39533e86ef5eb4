// The parameters in the list of jobs.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { differingParameters, relatedJobs } from '../../coordinator/dashboard/pages/jobs/parameters.js';
import { openPage } from './browser.js';
import { openAll } from './every_page.js';

const shared = openAll();

function shown(specs) {
  return differingParameters(specs).map((parameters) => parameters.map(({ short }) => short));
}

test('jobs are related by their name, also as trials of a sweep', () => {
  const names = ['photos', 'gan', 'photos-1a2b3c4d', 'photos-large', 'photos'];
  const jobs = names.map((name, index) => ({ name, job: `${name}-${index}` }));
  assert.deepEqual(relatedJobs(jobs), [['photos-0', 'photos-1a2b3c4d-2', 'photos-4']]);
});

test('names, uploads and secrets are left out', () => {
  const spec = (text) => ({ name: text, inputs: { data: text }, env: { HOME: text }, python: { hf_token: text } });
  const masked = { ...spec('a'), env: { HOME: '(masked)' } };
  assert.deepEqual(shown([spec('a'), spec('b')])[0], ['env.HOME set', 'hf_token set']);
  assert.deepEqual(shown([spec('a'), masked]), [[], []]);
});

test('a missing key and a null value are both not set', () => {
  const specs = [{ training: {} }, { training: { patience: null } }, { training: { patience: 3 } }];
  assert.deepEqual(shown(specs), [['patience not set'], ['patience not set'], ['patience=3']]);
  assert.deepEqual(shown(specs.slice(0, 2)), [[], []]);
});

test('a key keeps its table if its last part is ambiguous', () => {
  const spec = (value) => ({ model: { name: value }, training: { seed: value }, data: { seed: value } });
  assert.deepEqual(shown([spec(1), spec(2)])[0], ['model.name=1', 'training.seed=1', 'data.seed=1']);
});

test('a fork shows its parent and its changes, and hides no path of other jobs', () => {
  const script = (path) => ({ python: { script: path }, training: { epochs: 1 } });
  const fork = {
    python: { script: '/forks/a.py' },
    training: { epochs: 2 },
    model: { stem: 'imagenet', dropout: 0, init: 'state.safetensors' },
    fork: { job: 'a-1', step: 5 },
  };
  assert.deepEqual(shown([script('a.py'), fork]), [['epochs=1'], ['fork of a-1', 'epochs=2']]);
  assert.deepEqual(shown([script('/a.py'), script('/b.py'), fork])[1], ['script="/b.py"', 'epochs=1']);
});

test('the list shows parameters as text, keeps the specs, and survives a removed job', async (t) => {
  const { page, close } = await openPage(shared.browser, shared.fixture.address);
  t.after(close);
  let requests = 0;
  await page.route('**/spec?stale=ok', (route) => {
    const job = route.request().url().split('/').at(-2);
    if (job === 'cifar10-resnet18-51') return route.fulfill({ status: 404, json: { detail: 'removed' } });
    requests += 1;
    return route.fulfill({ json: { spec: { python: { parameters: { tag: `<b>${job}</b>`, same: 1 } } } } });
  });
  await page.goto('/jobs?state=failed');
  const list = (job) => page.getByRole('row', { name: job }).locator('.parameters');
  await list('fashion-mnist-119').getByText('tag="<b>fashion-mnist-119</b>"').waitFor();
  assert.equal(await list('cifar10-resnet18-102').count(), 0);
  assert.equal(await page.locator('.parameters b').count(), 0);

  const requestsOfFirstList = requests;
  await page.getByRole('searchbox').fill('mnist');
  await page.getByText(/found in \d+ jobs/).waitFor();
  await list('fashion-mnist-119').getByText('tag=').waitFor();
  assert.equal(requests, requestsOfFirstList);
});
