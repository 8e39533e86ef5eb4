// What is shown moves while somebody looks, and goes on moving after the coordinators were away.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';

import { launch, openPage } from './browser.js';
import { startFixture } from './fixture/server.js';
import { stepMoves } from './steps.js';

const JOB = 'imagenet-resnet50-121';

let browser;
before(async () => {
  browser = await launch();
});
after(() => browser.close());

/** A page at `path` of coordinators of its own. */
async function opened(t, path, options) {
  const fixture = await startFixture(options);
  const { page, troubles } = await openPage(browser, fixture.address);
  t.after(async () => {
    await page.context().close();
    await fixture.close();
  });
  await page.goto(path);
  return { fixture, page, troubles };
}

const sign = (page, words) => page.getByRole('status').filter({ hasText: words }).waitFor();

// Each test has coordinators of its own, and mostly waits for the page's timers.
describe('an open page', { concurrency: 3 }, () => {
  test('steps, curves and events of a job move', async (t) => {
    const { fixture, page, troubles } = await opened(t, `/jobs/${JOB}`);
    await stepMoves(page);
    fixture.happens({ kind: 'worker-lost', text: 'worker 3 on node gpu-02 was lost: killed by signal 9 (SIGKILL)', job: JOB, node: 'gpu-02', worker: 3 });
    await page.locator('#events').getByText('killed by signal 9').first().waitFor();
    await page.locator('#recoveries').getByText('so far').waitFor({ state: 'hidden' });
    assert.deepEqual(troubles, []);
  });

  test('a loss stands in the recoveries until another generation trains', async (t) => {
    const { fixture, page } = await opened(t, `/jobs/${JOB}`);
    await stepMoves(page);
    fixture.cluster.isStill = true;
    const about = { job: JOB, node: 'gpu-02', worker: 3 };
    fixture.happens({ ...about, kind: 'worker-lost', text: 'worker 3 on node gpu-02 was lost: killed by signal 9 (SIGKILL)' });
    const newest = page.locator('#recoveries li').first();
    await newest.getByText('so far').waitFor();
    fixture.happens({ job: JOB, generation: 6, kind: 'generation-formed', text: 'generation 6 formed after step 6200: 7 of 8 workers' });
    fixture.happens({ job: JOB, generation: 6, kind: 'generation-started', text: 'generation 6 trains from step 6200' });
    await newest.getByText('until generation 6 started training').waitFor();
  });

  test('a job that was over moves again once it is resumed, here or elsewhere', async (t) => {
    const { fixture, page, troubles } = await opened(t, `/jobs/${JOB}`);
    const cancel = page.getByRole('button', { name: 'Cancel job' });
    const resumeHere = () => page.getByRole('button', { name: 'Resume job' }).click();
    const resumeElsewhere = () => fetch(`${fixture.address}/v1/jobs/${JOB}/resume`, { method: 'POST', body: '{}' });
    for (const resume of [resumeHere, resumeElsewhere]) {
      await cancel.click();
      await page.getByLabel('Reason').fill('wrong data');
      await page.getByRole('dialog').getByRole('button', { name: 'Cancel job' }).click();
      await page.getByText('cancelled: wrong data').waitFor();
      await resume();
      await cancel.waitFor();
      await stepMoves(page);
    }
    assert.deepEqual(troubles, []);
  });

  test('logs follow', async (t) => {
    const { page } = await opened(t, `/jobs/${JOB}`);
    await page.getByRole('button', { name: 'Log of worker 1' }).click();
    const before = (await page.locator('pre.log', { hasText: 'worker 1' }).textContent()).length;
    await page.waitForFunction((letters) => document.querySelector('pre.log').textContent.length > letters, before);
    const { distance, lines } = await page.evaluate(() => {
      const { scrollHeight, scrollTop, clientHeight, textContent } = document.querySelector('pre.log');
      return { distance: scrollHeight - scrollTop - clientHeight, lines: textContent.trimEnd().split('\n') };
    });
    assert.ok(distance < 4, 'it stays at its end');
    assert.equal(new Set(lines).size, lines.length, 'no line comes twice');
  });

  for (const [mode, name, words] of [['electing', 'a leader is elected', 'No leader'], ['gone', 'the connection is lost', 'Reconnecting']]) {
    test(`the page goes on by itself after ${name}`, async (t) => {
      const { fixture, page } = await opened(t, `/jobs/${JOB}`);
      await stepMoves(page);
      fixture.turn(mode);
      await sign(page, words);
      assert.ok(await page.getByText('Recoveries').first().isVisible(), 'what was known stays');
      fixture.happens({ kind: 'leader-elected', text: 'coordinator 3 was elected leader in term 8', job: JOB });
      fixture.turn('well');
      await sign(page, 'Live');
      await stepMoves(page);
      await page.getByText('coordinator 3 was elected leader in term 8').waitFor();
    });
  }

  test('without a leader no page claims that there is one, and what a coordinator knows is shown', async (t) => {
    const { fixture, page } = await opened(t, '/cluster');
    await page.getByText('tolerates one failure').waitFor();
    fixture.turn('electing');
    await page.getByText('Coordinator 1 has no leader').waitFor();
    assert.equal(await page.getByText('tolerates one failure').count(), 0);
    for (const [path, words] of [['/', '3 coordinators'], ['/jobs', JOB], [`/jobs/${JOB}`, 'was productive'], ['/nodes/gpu-01', 'Unknown, because the agent on this node is not connected.']]) {
      await page.goto(path);
      await page.getByText(words).first().waitFor();
      await page.getByText('The cluster has no leader.').waitFor();
    }
    fixture.turn('well');
    await sign(page, 'Live');
    await page.getByText('The cluster has no leader.').waitFor({ state: 'hidden' });
  });

  test('what happened long ago is not denied', async (t) => {
    const { fixture, page } = await opened(t, '/nowhere');
    for (let step = 0; step < 600; step += 1) fixture.happens({ kind: 'evaluated', text: `test accuracy 80 % after step ${step}`, job: JOB });
    for (const [path, words] of [['/cluster', 'coordinator 2 was elected leader in term 7'], ['/nodes/gpu-05', 'node gpu-05 was lost'], [`/jobs/${JOB}`, 'goes back to the checkpoint of step 3516']]) {
      await page.goto(path);
      await page.getByText(words).first().waitFor();
    }
  });

  test('a job without a worker that trains is recovering', async (t) => {
    const { fixture, page } = await opened(t, '/');
    await page.getByRole('heading', { name: '2 jobs training, 1 waiting; 1 node lost' }).waitFor();
    fixture.cluster.jobs.find(({ id }) => id === JOB).isLost = true;
    await page.getByRole('heading', { name: '1 job training, 1 recovering, 1 waiting; 1 node lost' }).waitFor();
    await page.goto(`/jobs/${JOB}`);
    await page.locator('.title').getByText('recovering').waitFor();
  });

  test('only who was lost is shown as a failure', async (t) => {
    const { fixture, page } = await opened(t, '/nowhere');
    const done = fixture.cluster.jobs.find(({ id }) => id === 'fashion-mnist-118');
    Object.assign(done.workers[1], { gone: 'killed by signal 9 (SIGKILL)', lost: true });
    await page.goto('/jobs/fashion-mnist-118');
    const bad = page.locator('#workers .is-bad');
    await bad.waitFor();
    assert.equal(await bad.textContent(), 'killed by signal 9 (SIGKILL)');
    await page.locator('#workers').getByText('exit code 0').waitFor();
  });

  test('a page that only listens notices that its coordinator vanished', async (t) => {
    const { fixture, page } = await opened(t, '/events');
    await page.getByText('coordinator 2 was elected leader in term 7').waitFor();
    fixture.turn('vanished');
    await sign(page, 'Reconnecting');
    fixture.happens({ kind: 'leader-elected', text: 'coordinator 3 was elected leader in term 8' });
    fixture.turn('well');
    await sign(page, 'Live');
    await page.getByText('coordinator 3 was elected leader in term 8').waitFor();
  });

  test('strangers are told how to sign in', async (t) => {
    const { fixture, page } = await opened(t, '/jobs', { mode: 'strangers' });
    await page.getByText('convoy dashboard').waitFor();
    fixture.turn('well');
    await page.getByRole('button', { name: 'Try again' }).click();
    await page.getByRole('link', { name: JOB }).waitFor();
  });

  test('who may not even look is told why', async (t) => {
    const { page } = await opened(t, '/', { mode: 'elsewhere' });
    await page.getByRole('heading', { name: 'Access denied' }).waitFor();
    await page.getByText('ask for 127.0.0.1 or localhost').waitFor();
  });

  test('an order that falls into an election is carried out once', async (t) => {
    const { fixture, page } = await opened(t, `/jobs/${JOB}`);
    await page.getByRole('button', { name: 'Cancel job' }).click();
    const dialog = page.getByRole('dialog');
    await dialog.getByLabel('Reason').fill('wrong data');
    fixture.turn('electing');
    const refused = page.waitForResponse((response) => response.request().method() === 'POST' && response.status() === 503);
    await dialog.getByRole('button', { name: 'Cancel job' }).click();
    await refused;
    fixture.turn('well');
    await dialog.waitFor({ state: 'detached' });
    assert.deepEqual(fixture.orders.map(({ what, reason }) => [what, reason]), [['cancel', 'wrong data']]);
  });

  test('a hidden page asks for nothing', async (t) => {
    const { fixture, page } = await opened(t, `/jobs/${JOB}`);
    await stepMoves(page);
    const hide = (isHidden) => page.evaluate((is) => {
      Object.defineProperty(document, 'hidden', { configurable: true, get: () => is });
      document.dispatchEvent(new Event('visibilitychange'));
    }, isHidden);
    await hide(true);
    await fixture.until(() => fixture.streams.size === 0);
    await hide(false);
    await stepMoves(page);
  });
});
