// What every page of the dashboard is opened for, and with.

import { after, before } from 'node:test';

import { launch } from './browser.js';
import { startFixture } from './fixture/server.js';

export const JOB = 'imagenet-resnet50-121';

/** Each page, and words that stand there once all has come. */
export const PAGES = {
  '/': 'Ended jobs',
  '/jobs': 'learning_rate=0.05',
  '/jobs?state=failed&text=cifar': 'learning_rate=0.05',
  [`/jobs/${JOB}`]: 'verifies that each sample was counted exactly once',
  '/jobs/fashion-mnist-119': '<b>no such file</b>',
  '/jobs/imagenet-resnet50-123': 'waits for 12 slots',
  '/queue': 'Usage by user',
  '/nodes': 'gpu-05',
  '/nodes/gpu-03': 'fell off the bus',
  '/cluster': 'leader elected',
  '/events': 'coordinator 2 was elected leader in term 7',
  '/events?before=6&text=gpu': 'No matches in 5 events',
  '/compare?a=fashion-mnist-118&b=fashion-mnist-119': 'Results',
  '/nowhere': 'There is nothing at this address',
};

/** By how many pixels a page scrolls sideways. */
export function tooWide(page) {
  return page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
}

/** A browser and a made-up cluster for all tests of a file, there once they begin. */
export function openAll() {
  const shared = {};
  before(async () => {
    shared.browser = await launch();
    shared.fixture = await startFixture();
  });
  after(async () => {
    await shared.browser.close();
    await shared.fixture.close();
  });
  return shared;
}
