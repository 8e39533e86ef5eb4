// What stands around every page: the way to the others, whether all is live, and the theme.

import { link } from './api/link.js';
import { icon } from './parts/icon.js';
import { isDark, switchTheme } from './theme.js';
import { h } from './view/draw.js';
import { age, moment } from './view/words.js';

/** A new leader is there sooner than this, and nobody needs to know. */
const QUIET_MS = 1_200;

const PLACES = [
  ['/', 'Overview'],
  ['/jobs', 'Jobs'],
  ['/queue', 'Queue'],
  ['/nodes', 'Nodes'],
  ['/cluster', 'Coordinators'],
  ['/events', 'Events'],
];

/** The whole document: `content` of the page at `path`. Another `key` is another page, which takes nothing over from the one before. */
export function frame({ path, key, content, refresh }) {
  const lostMs = link.lostSince === null ? 0 : Date.now() - link.lostSince;
  const isLost = lostMs > QUIET_MS;
  return [
    h('a', { class: 'skip', href: '#content' }, 'Skip to content'),
    h('header', { class: 'top' },
      h('a', { class: 'brand', href: '/' }, h('img', { src: '/assets/icon.svg', alt: '', width: 22, height: 22 }), 'Convoy'),
      h('nav', { 'aria-label': 'Pages' }, PLACES.map(([to, name]) => place(path, to, name))),
      h('div', { class: 'top-end' }, isLost ? lost(lostMs) : live(), themeSwitch(refresh))),
    h('main', { key, id: 'content', tabindex: -1 }, isLost && outage(), content),
  ];
}

function place(path, to, name) {
  const isHere = to === '/' ? path === '/' : path === to;
  const isWithin = path.startsWith(`${to}/`) || (to === '/jobs' && path === '/compare');
  const current = isHere ? 'page' : isWithin && to !== '/' ? 'true' : null;
  return h('a', { href: to, 'aria-current': current }, name);
}

const dot = () => h('span', { class: 'live-dot', 'aria-hidden': 'true' });

function live() {
  const isLive = link.lastAnswer !== null;
  return h('p', { class: isLive ? 'live' : 'live is-lost', role: 'status' }, dot(), isLive ? 'Live' : 'Connecting');
}

function lost(lostMs) {
  return h('p', { class: 'live is-lost', role: 'status' },
    dot(), link.lastAnswer === 'copy' ? 'No leader' : 'Reconnecting', h('span', { class: 'live-age', 'aria-hidden': 'true' }, ` · ${age(lostMs)}`));
}

/** What the rest of the page is worth meanwhile. */
function outage() {
  const words = {
    copy: 'The cluster has no leader. Running jobs keep training, but no job can start, recover or finish until a leader is elected. This page may be out of date.',
    nobody: `This coordinator is not responding or has stopped. This page was last updated at ${moment(link.lostSince, Date.now())}. Any other coordinator serves the same dashboard.`,
  }[link.lastAnswer];
  return words && h('p', { key: 'outage', class: 'notice' }, words);
}

function themeSwitch(refresh) {
  const turn = () => {
    switchTheme();
    refresh();
  };
  const props = { class: 'icon-button', type: 'button', 'aria-pressed': String(isDark()), 'aria-label': 'Dark theme', title: 'Switch between the dark and light themes', on: { click: turn } };
  return h('button', props, icon(isDark() ? 'moon' : 'sun'));
}
