// Where a job, a node or a worker stands: a word, with a sign and a colour for those who skim.

import { h } from '../view/draw.js';
import { icon } from './icon.js';

/** For each word of the coordinators a sign, a colour, and what is shown if that is another word. */
const SIGNS = {
  waiting: ['wait', 'warn'],
  forming: ['form', 'info'],
  training: ['run', 'good'],
  running: ['run', 'good'],
  recovering: ['wait', 'warn'],
  finished: ['done', 'calm'],
  failed: ['wrong', 'bad'],
  cancelled: ['stop', 'calm'],
  paused: ['wait', 'warn'],
  alive: ['done', 'good'],
  unusable: ['wrong', 'bad'],
  drains: ['leave', 'warn', 'draining'],
  drained: ['done', 'warn'],
  lost: ['wrong', 'bad'],
  revoked: ['stop', 'warn'],
  leads: ['run', 'good', 'leader'],
  follows: ['done', 'good', 'follower'],
  silent: ['wrong', 'bad', 'not responding'],
  'gets a snapshot': ['wait', 'warn', 'catching up'],
  assigned: ['wait', 'warn'],
  started: ['wait', 'warn'],
  attached: ['wait', 'warn', 'connected'],
  ready: ['form', 'info'],
  spare: ['done', 'info'],
  exited: ['stop', 'calm'],
};

export function state(word) {
  const [sign, tone, shown = word] = SIGNS[word] ?? ['unknown', 'calm'];
  return h('span', { class: `state tone-${tone}` }, icon(sign), shown);
}

/**
 * A node's state, with a mark if it or one of its workers is slow.
 * @param {{state: string, slow_for_jobs?: string[], used: {slow?: boolean}[]}} node
 * @returns {unknown[]}
 */
export function nodeState(node) {
  return [state(node.state), nodeCategory(node) === 'slow' && h('span', { class: 'mark' }, 'slow')];
}

/**
 * @param {{state: string, slow_for_jobs?: string[], used: {slow?: boolean}[], warnings?: string[], withheld?: ?object}} node
 * @returns {string} the words under which a summary counts the node
 */
export function nodeCategory(node) {
  if (node.state !== 'alive') return node.state;
  if (node.slow_for_jobs?.length || node.used.some(({ slow }) => slow)) return 'slow';
  return node.warnings?.length || node.withheld ? 'with warnings' : 'alive';
}

const OVER = new Set(['finished', 'failed', 'cancelled']);

/** Whether a job has ended, and changes only if somebody resumes it. */
export function isOver(job) {
  return OVER.has(job.state);
}
