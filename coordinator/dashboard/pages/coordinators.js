// The coordinators: who leads, who votes, and how far each has come with the log that they share.

import { newestEvents } from '../api/events.js';
import { watch } from '../api/live.js';
import { meter } from '../parts/bar.js';
import { eventsPanel } from '../parts/events.js';
import { figures, loading, panel, title } from '../parts/panel.js';
import { state } from '../parts/state.js';
import { table } from '../parts/table.js';
import { h } from '../view/draw.js';
import { UNKNOWN, bytes, count, number } from '../view/words.js';

const EVERY_MS = 1_000;
const MOST_EVENTS = 100;
/** Events that are about the coordinators themselves. */
const OWN = ['leader-elected', 'coordinator-changed', 'coordinator-removed', 'version-changed', 'cluster-recovered'];

export function coordinatorsPage({ signal, refresh }) {
  let cluster = null;
  const take = (next) => {
    cluster = next;
    refresh();
  };
  watch('/v1/cluster', { signal, everyMs: EVERY_MS, take });
  const happened = newestEvents({ signal, changed: refresh, kinds: OWN, most: MOST_EVENTS });

  return {
    title: () => 'Coordinators',
    view() {
      if (!cluster) return [title('Coordinators'), loading()];
      const { leader, term, commit, applied, last_index: last, snapshot_index: snapshot, log_bytes: size, cluster_version: version } = cluster;
      return [
        title('Coordinators'),
        h('p', { class: 'lead is-sentence' }, cluster.health),
        figures([
          ['Leader', leader === null ? 'none' : `coordinator ${leader}`, `term ${number(term)}`],
          ['Committed', number(commit), count(last - commit, 'entry pending', 'entries pending')],
          ['Applied', number(applied), applied === commit ? 'all committed entries' : `${number(commit - applied)} behind`],
          ['Snapshot', number(snapshot), `${count(last - snapshot, 'entry', 'entries')} ago`],
          ['Log on disk', bytes(size), `of coordinator ${cluster.answered_by}`],
          ['Cluster version', number(version), 'of the stored state'],
        ]),
        panel({ name: 'Members', id: 'members', beside: `as seen by coordinator ${cluster.answered_by}` }, members(cluster)),
        eventsPanel(happened, { none: 'No elections or changes on record.' }),
      ];
    },
  };
}

function members({ coordinators, commit, snapshot_index: snapshot }) {
  const columns = [
    { name: 'Coordinator', class: 'cell-main is-number', cell: ({ id }) => number(id) },
    { name: 'State', class: 'cell-state', cell: ({ state: word }) => (word === null ? UNKNOWN : state(word)) },
    { name: 'Membership', cell: ({ standing }) => standing },
    { name: 'Address', cell: ({ address }) => address || UNKNOWN },
    { name: 'Replicated entries', cell: (one) => log(one, commit, snapshot) },
    { name: 'Build', cell: ({ build }) => build || UNKNOWN },
  ];
  return table({ caption: 'Coordinators, and how far each has replicated the log', rows: coordinators, identity: ({ id }) => id, columns });
}

/** How much of what is committed since the newest snapshot a coordinator holds. */
function log({ matched, state: word }, commit, snapshot) {
  if (matched === null) return UNKNOWN;
  const behind = Math.max(0, commit - matched);
  const share = commit > snapshot ? Math.max(0, matched - snapshot) / (commit - snapshot) : 1;
  return h('span', { class: 'use' }, meter(share, null, ['leads', 'follows'].includes(word) ? 'info' : 'warn'),
    h('span', { class: 'use-words' }, behind > 0 ? `${number(matched)}, ${number(behind)} behind` : `${number(matched)}, up to date`));
}
