// Which generation contributed which steps to a job's history, and what each epoch took.

import { swatch } from '../../parts/bar.js';
import { empty, loading, panel } from '../../parts/panel.js';
import { table } from '../../parts/table.js';
import { h } from '../../view/draw.js';
import { count, number } from '../../view/words.js';

/** Generations that are listed: a job that runs for weeks has thousands. */
const MOST = 20;

/** For each generation `{ ...generation, end, isHistory }`, oldest first: what it contributed are the steps from its start to `end`. */
export function contributions({ generations, reached_step: reached }) {
  const byNumber = new Map(generations.map((generation) => [generation.number, generation]));
  const ends = new Map();
  let end = reached;
  for (let next = generations.at(-1); next; next = byNumber.get(next.parent)) {
    ends.set(next.number, end);
    end = next.start_step;
  }
  return generations.map((generation) => ({
    ...generation,
    end: ends.get(generation.number) ?? generation.start_step,
    isHistory: ends.has(generation.number),
  }));
}

export function ledgerPanel(history, job) {
  if (!history) return panel({ name: 'Generations', id: 'generations' }, loading());
  if (history.generations.length === 0) return panel({ name: 'Generations', id: 'generations' }, empty('The first generation begins as soon as all workers are ready.'));
  const all = contributions(history);
  const columns = [
    { name: 'Generation', class: 'cell-main is-number', cell: ({ number: own }) => number(own) },
    { name: 'Steps', class: 'cell-number', cell: steps },
    { name: 'Steps kept', class: 'cell-number', cell: ({ start_step: start, end }) => number(end - start) },
    { name: 'Continues from', class: 'cell-text is-named', cell: origin },
  ];
  const beside = all.length > MOST ? `the newest ${MOST} of ${number(all.length)}` : count(all.length, 'generation');
  return panel({ name: 'Generations', id: 'generations', beside },
    epochs(history, job),
    table({ caption: 'Generations, newest first, and the steps that each contributed', rows: all.slice(-MOST).toReversed(), identity: (row) => row.number, columns }));
}

function steps({ start_step: start, end, isHistory }) {
  if (!isHistory) return 'discarded';
  return end > start ? `${number(start)} to ${number(end)}` : `from ${number(start)}`;
}

function origin({ parent, restored, reached_step: reached, start_step: start }) {
  if (restored) {
    const redone = reached > start ? `, ${count(reached - start, 'step')} repeated` : '';
    return `${restored.split('\n')[0]}${redone}`;
  }
  return parent === 0 ? 'the beginning' : `generation ${number(parent)}`;
}

function epochs({ epochs: complete, forgotten_epochs: forgotten, train_samples: samples }, job) {
  const amount = complete.length + forgotten;
  if (amount === 0) return h('p', { class: 'soft' }, 'No complete epoch yet.');
  const audit = h('code', null, `convoy audit ${job}`);
  const planned = (epoch) => epoch.planned_draws ?? samples;
  const countsDraws = complete.some((epoch) => Number.isInteger(epoch.planned_draws));
  const wrong = complete.find((epoch) => epoch.samples !== planned(epoch));
  const all = countsDraws ? 'its planned draws' : count(samples, 'sample');
  const words = wrong
    ? `Epoch ${wrong.epoch + 1} has ${number(wrong.samples)} of ${count(planned(wrong), countsDraws ? 'planned draw' : 'sample')}.`
    : `${count(amount, 'complete epoch')}, each with all ${all}.`;
  return h('p', { class: 'soft' }, swatch(wrong ? 'recovery' : 'steps'), words, ' ', audit, ' verifies that each sample was counted exactly once.');
}
