// Where the coordinators don't answer this browser, and what to do about it.

import { problem, title } from '../parts/panel.js';
import { h } from '../view/draw.js';

/** `error` is what they said: 401 without a valid token, 403 for who may not look even with one. */
export function turnedAwayPage(error) {
  const again = h('button', { type: 'button', class: 'button', on: { click: () => location.reload() } }, 'Try again');
  if (error.status !== 401) {
    return { title: () => 'Access denied', view: () => h('div', { class: 'sign-in' }, title('Access denied'), h('p', null, error.message), again) };
  }
  return {
    title: () => 'Sign in',
    view: () => h('div', { class: 'sign-in' },
      title('Sign in from a terminal'),
      problem(error),
      h('p', null, 'On a machine that has access to this cluster, run'),
      h('pre', { class: 'command' }, h('code', null, 'convoy dashboard')),
      h('p', null, 'It prints a new link that signs this browser in.'),
      again),
  };
}
