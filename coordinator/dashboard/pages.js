// Which page belongs to an address.

import { comparePage } from './pages/compare.js';
import { coordinatorsPage } from './pages/coordinators.js';
import { eventsPage } from './pages/events.js';
import { isSection, jobPage } from './pages/job.js';
import { jobsPage } from './pages/jobs.js';
import { missingPage } from './pages/missing.js';
import { nodePage } from './pages/node.js';
import { nodesPage } from './pages/nodes.js';
import { overviewPage } from './pages/overview.js';
import { queuePage } from './pages/queue.js';

const PAGES = {
  '': overviewPage,
  jobs: jobsPage,
  queue: queuePage,
  nodes: nodesPage,
  cluster: coordinatorsPage,
  events: eventsPage,
  compare: comparePage,
};
const PAGES_OF_ONE = { jobs: jobPage, nodes: nodePage };

/**
 * The page at a path, as a function of `{ signal, refresh, go, query }`: `signal` is aborted when somebody leaves it, `refresh()` draws it anew.
 * It returns `title()`, `view()` and, if it can go on where only the query changes, `asked(query)`.
 */
export function pageAt(path) {
  const [kind, id, section, ...rest] = path.replace(/^\/|\/$/g, '').split('/');
  if (rest.length > 0 || (section !== undefined && !(kind === 'jobs' && isSection(section)))) return missingPage;
  if (id === undefined) return own(PAGES, kind) ?? missingPage;
  const page = own(PAGES_OF_ONE, kind);
  const name = decoded(id);
  return page && name ? (context) => page({ ...context, id: name, section }) : missingPage;
}

/** Null where somebody mistyped an address. */
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return null;
  }
}

const own = (pages, kind) => (Object.hasOwn(pages, kind) ? pages[kind] : undefined);
