// The dashboard: which page an address shows, and when it is drawn.

import { currentPath, toPath, toUrl } from './address.js';
import { ask, onTurnedAway } from './api/ask.js';
import { listenToEvents } from './api/events.js';
import { link } from './api/link.js';
import { draw } from './view/draw.js';
import { pageAt } from './pages.js';
import { turnedAwayPage } from './pages/turned_away.js';
import { frame } from './frame.js';
import { applyTheme } from './theme.js';

/** Ages on the page grow, also while nothing arrives. */
const REDRAWN_EVERY_MS = 1_000;

const app = document.getElementById('app');

/** What is shown: the page, its address, and what ends all that it waits for. */
let shown = null;
let pages = 0;
let isTurnedAway = false;
let isDue = false;

/** Draws once before the next frame, however often it is asked to. */
function refresh() {
  if (isDue) return;
  isDue = true;
  requestAnimationFrame(() => {
    isDue = false;
    redraw();
  });
}

function redraw() {
  const { page } = shown;
  document.title = `${page.title()} · Convoy`;
  draw(app, frame({ path: shown.path, key: shown.key, content: page.view(), refresh }));
}

function show(make) {
  const { search } = location;
  shown?.leaves.abort();
  const leaves = new AbortController();
  pages += 1;
  shown = { path: currentPath(), search, leaves, key: pages };
  shown.page = make({ signal: leaves.signal, refresh, go, query: new URLSearchParams(search) });
  redraw();
}

/** Shows what the address says. Where only its query changed the page stays, and is told; a place within a page is the browser's business. */
function arrive() {
  const isSamePage = shown?.path === currentPath();
  if (isSamePage && shown.search === location.search) return;
  // The stream of events has ended for good; a new document finds out whether access is back.
  if (isTurnedAway) return location.reload();
  if (isSamePage && shown.page.asked) {
    shown.search = location.search;
    shown.page.asked(new URLSearchParams(location.search));
    refresh();
    return;
  }
  show(pageAt(currentPath()));
}

/** Goes to another address of the dashboard, as a link does. */
function go(address, { replace = false } = {}) {
  const before = location.pathname;
  if (replace) history.replaceState(null, '', toUrl(address));
  else history.pushState(null, '', toUrl(address));
  arrive();
  if (location.pathname === before) return;
  window.scrollTo(0, 0);
  // Whoever listens instead of looking hears the new page's heading.
  document.querySelector('h1')?.focus({ preventScroll: true });
}

document.addEventListener('click', (event) => {
  const anchor = event.target.closest?.('a[href]');
  const path = anchor && toPath(anchor.getAttribute('href'));
  const isPlain = event.button === 0 && !event.ctrlKey && !event.metaKey && !event.shiftKey && !event.altKey;
  if (!path || !isPlain || event.defaultPrevented || anchor.target || anchor.download) return;
  event.preventDefault();
  go(path);
});
window.addEventListener('popstate', arrive);
link.onChange(refresh);
onTurnedAway((error) => {
  if (isTurnedAway) return;
  isTurnedAway = true;
  show(() => turnedAwayPage(error));
});

function start() {
  if (isTurnedAway) return;
  listenToEvents();
  arrive();
  setInterval(() => document.hidden || refresh(), REDRAWN_EVERY_MS);
}

applyTheme();
const token = new URLSearchParams(location.search).get('token');
if (token === null) {
  start();
} else {
  // A valid sign-in link is redirected, so this one was refused. Asked by a script, the coordinator says why.
  history.replaceState(null, '', toUrl(currentPath()));
  ask(`/?${new URLSearchParams({ token })}`).then(start, start);
}
