// Makes the tables and galleries of an HTML report sortable. sorting.rs generates the markup and
// documents it.

/** @typedef {number | string | null} Key */
/** @typedef {{ element: HTMLElement, keys: Key[] }} Item */

// With `numeric`, 9.png comes before 10.png.
const collator = new Intl.Collator(undefined, { numeric: true });

/**
 * Missing keys come last in both directions.
 * @param {Key} one
 * @param {Key} other
 * @param {number} sign 1 for ascending, -1 for descending.
 */
function compare(one, other, sign) {
  if (one === null || other === null) return Number(one === null) - Number(other === null);
  if (typeof one === 'number' && typeof other === 'number') return sign * (one - other);
  return sign * collator.compare(String(one), String(other));
}

/**
 * @param {HTMLButtonElement} button
 * @param {string | undefined} direction Undefined unless the list is sorted by this button.
 */
function showDirection(button, direction) {
  if (direction) button.dataset.direction = direction;
  else delete button.dataset.direction;
  const header = button.closest('th');
  if (header) header.ariaSort = direction ?? null;
  else button.ariaPressed = String(direction !== undefined);
}

/** @param {HTMLButtonElement} button */
function nextDirection(button) {
  const { direction, firstDirection } = button.dataset;
  if (direction === undefined) return firstDirection;
  return direction === 'ascending' ? 'descending' : 'ascending';
}

/** @param {Element} list */
function makeSortable(list) {
  const buttons = /** @type {NodeListOf<HTMLButtonElement>} */ (list.querySelectorAll('[data-key]'));
  const elements = /** @type {NodeListOf<HTMLElement>} */ (list.querySelectorAll('[data-keys]'));
  /** @type {Item[]} */
  const items = Array.from(elements, (element) => ({ element, keys: JSON.parse(element.dataset.keys ?? '[]') }));

  /** @param {HTMLButtonElement} button */
  function sortBy(button) {
    const key = Number(button.dataset.key);
    const direction = nextDirection(button);
    const sign = direction === 'ascending' ? 1 : -1;
    // Always sort from the page's original order, so that ties stay in that order.
    const sorted = [...items].sort((one, other) => compare(one.keys[key], other.keys[key], sign));
    for (const { element } of sorted) element.parentElement?.append(element);
    for (const other of buttons) showDirection(other, other === button ? direction : undefined);
  }

  for (const button of buttons) {
    showDirection(button, button.dataset.direction);
    button.addEventListener('click', () => sortBy(button));
    button.disabled = false;
  }
}

document.querySelectorAll('[data-sortable]').forEach(makeSortable);

export {};
