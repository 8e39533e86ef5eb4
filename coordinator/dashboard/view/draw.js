// Draws what pages say: `h` describes an element, `draw` makes the document so and touches only what differs, so that focus,
// selected text and scrolling stay while values move. Whatever comes from outside is set as text, never as HTML.

import { toUrl } from '../address.js';

const SVG = 'http://www.w3.org/2000/svg';
const HTML = 'http://www.w3.org/1999/xhtml';

/** What a node was drawn from, kept on the node. */
const DRAWN = Symbol('drawn');

/** These say what a control holds now; as attributes they would only say what it began with. */
const PROPERTIES = new Set(['value', 'checked', 'disabled']);

/** A path in one of these gets the prefix of a reverse proxy here, so that no page can forget it. */
const URL_ATTRIBUTES = new Set(['href', 'src']);

/**
 * An element. `props` are attributes, and: `key` (who it is among its siblings), `style` (CSS properties by name), `on` (handlers by
 * event). What is null, undefined or false is left out, among children too.
 */
export function h(tag, props, ...children) {
  return { tag, props: props ?? {}, key: props?.key, children };
}

/** A part that looks after its own element: `make(props)` returns `{ element, update(props), remove() }`. */
export function widget(make, props, key) {
  return { tag: make, props, key, children: [] };
}

/** A function that describes something anew only when one of its reasons is another one than before; what is the same is not looked at. */
export function remembering() {
  let before = null;
  let described = null;
  return (reasons, describe) => {
    if (!before || reasons.some((reason, index) => reason !== before[index])) described = describe();
    before = reasons;
    return described;
  };
}

/** Makes the children of `parent` what `children` describe. */
export function draw(parent, children) {
  const wanted = described(children);
  const nodes = match([...parent.childNodes], wanted);
  // What goes leaves first: a node that is moved would lose its focus.
  const kept = new Set(nodes);
  for (const old of [...parent.childNodes]) {
    if (!kept.has(old)) take(old);
  }
  let place = parent.firstChild;
  wanted.forEach((item, index) => {
    const node = nodes[index] ?? create(item, parent);
    if (node === place) {
      place = place.nextSibling;
    } else {
      parent.insertBefore(node, place);
    }
    if (nodes[index]) update(node, item);
  });
}

function described(children) {
  return [children].flat(Infinity).flatMap((child) => {
    if (child === null || child === undefined || child === false || child === '') return [];
    return [typeof child === 'object' ? child : { tag: '', text: String(child) }];
  });
}

/** For each description the node that it goes on with: the one of its key, or the next without key of the same kind. */
function match(old, wanted) {
  const byKey = new Map();
  const others = [];
  for (const node of old) {
    const drawn = node[DRAWN];
    if (drawn?.key === undefined) others.push(node);
    else byKey.set(drawn.key, node);
  }
  let next = 0;
  return wanted.map((item) => {
    const isSame = (node) => node?.[DRAWN]?.tag === item.tag;
    if (item.key !== undefined) {
      const node = byKey.get(item.key);
      byKey.delete(item.key);
      return isSame(node) ? node : undefined;
    }
    const found = others.findIndex((node, index) => index >= next && isSame(node));
    if (found < 0) return undefined;
    next = found + 1;
    return others[found];
  });
}

function create(item, parent) {
  if (item.tag === '') {
    const text = document.createTextNode(item.text);
    text[DRAWN] = item;
    return text;
  }
  if (typeof item.tag === 'function') {
    const own = item.tag(item.props);
    own.element[DRAWN] = { ...item, own };
    return own.element;
  }
  const space = item.tag === 'svg' || parent.namespaceURI === SVG ? SVG : HTML;
  const element = document.createElementNS(space, item.tag);
  element[DRAWN] = { tag: item.tag, props: {}, key: item.key };
  update(element, item);
  return element;
}

function update(node, item) {
  const before = node[DRAWN];
  if (before === item) return;
  if (item.tag === '') {
    if (before.text !== item.text) node.data = item.text;
    node[DRAWN] = item;
    return;
  }
  if (before.own) {
    before.own.update(item.props);
    return;
  }
  node[DRAWN] = item;
  draw(node, item.children);
  // After the children: a list's value is one of its options.
  for (const name of new Set([...Object.keys(before.props), ...Object.keys(item.props)])) {
    set(node, name, before.props[name], item.props[name]);
  }
}

function set(element, name, before, now) {
  if (name === 'key') return;
  if (name === 'on') {
    for (const event of Object.keys(now ?? {})) {
      if (!before?.[event]) element.addEventListener(event, handle);
    }
  } else if (name === 'style') {
    for (const property of new Set([...Object.keys(before ?? {}), ...Object.keys(now ?? {})])) {
      if (before?.[property] !== now?.[property]) element.style.setProperty(property, now?.[property] ?? '');
    }
  } else if (PROPERTIES.has(name)) {
    if (element[name] !== now) element[name] = now ?? '';
  } else if (before !== now) {
    if (now === null || now === undefined || now === false) element.removeAttribute(name);
    else if (URL_ATTRIBUTES.has(name) && now.startsWith('/')) element.setAttribute(name, toUrl(now));
    else element.setAttribute(name, now === true ? '' : now);
  }
}

/** One listener for each event of an element, whatever handler it has by now. */
function handle(event) {
  event.currentTarget[DRAWN].props.on?.[event.type]?.(event);
}

function take(node) {
  const parts = [node, ...(node.querySelectorAll?.('*') ?? [])];
  for (const part of parts) part[DRAWN]?.own?.remove();
  node.remove();
}
