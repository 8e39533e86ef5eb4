// What a test that fails prints about its pages.

import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';

test('a failure shows failed and pending requests, and the console', () => {
  const file = fileURLToPath(new URL('fixture/failure.js', import.meta.url));
  // With this variable, the process would report to the test runner in a binary format.
  const env = { ...process.env, NODE_TEST_CONTEXT: undefined };
  const { status, stdout } = spawnSync(process.execPath, ['--test', '--test-reporter=spec', file], { env, encoding: 'utf8' });
  assert.equal(status, 1, stdout);
  assert.match(stdout, /failed: GET \S+\/main\.js: net::ERR_CONNECTION_RESET/);
  assert.match(stdout, /still pending: GET \S+\/unanswered/);
  assert.match(stdout, /console log: a note of the page/);
});
