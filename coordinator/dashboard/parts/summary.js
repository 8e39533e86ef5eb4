// Summarises long lists of workers or nodes as `convoy describe` does: a count for each category
// (such as "training" or "lost"), and sample rows that favour the unusual categories.

import { number } from '../view/words.js';

/** Longer lists are summarised. */
export const MAX_ROWS = 16;
/** The rows shown per category in a summary. It is the number of GPUs in a large node. */
export const MAX_LISTED = 8;
/** The rows shown for the most common category, as a baseline for the others. */
const TYPICAL_ROWS = 2;

/**
 * Returns the first rows of each category, rarest category first, and a text with the counts.
 * A short list is returned whole, without that text.
 * @template Row
 * @param {Row[]} all
 * @param {(row: Row) => string} category
 * @returns {{rows: Row[], counts: ?string}}
 */
export function summarise(all, category) {
  if (all.length <= MAX_ROWS) return { rows: all, counts: null };
  const groups = [...new Set(all.map(category))].map((name) => ({ name, rows: all.filter((row) => category(row) === name) }));
  groups.sort((one, other) => one.rows.length - other.rows.length);
  return {
    // The last group is the most common category. The counts list it first.
    rows: groups.flatMap(({ rows }, index) => rows.slice(0, index === groups.length - 1 ? TYPICAL_ROWS : MAX_LISTED)),
    counts: groups.map(({ name, rows }) => `${number(rows.length)} ${name}`).reverse().join(', '),
  };
}
