// Builds elements and brings the page to the same form with the fewest changes.

import {plain} from './format.js';

const svgTags = new Set(['svg', 'path', 'line', 'text', 'rect', 'circle', 'g']);

// h makes an element. Children that are not elements become text, never HTML, and cannot reverse the surrounding text.
export function h(tag, attributes, ...children) {
  const node = svgTags.has(tag) ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === undefined || value === false || value === null) continue;
    node.setAttribute(name, value === true ? '' : name === 'title' ? plain(value) : value);
  }
  node.append(...children.flat(Infinity).filter(child => child !== undefined && child !== null && child !== false && child !== '').map(asText));
  return node;
}

const asText = child => typeof child === 'string' ? plain(child) : child;

// show makes the children of a node equal to the given ones. Elements with the same data-key stay the same elements, so
// that focus, selection and scrolling survive.
export function show(node, ...children) {
  const focus = document.activeElement;
  const fresh = document.createDocumentFragment();
  fresh.append(...children.flat(Infinity).filter(Boolean).map(asText));
  morphChildren(node, fresh);
  if (focus !== document.activeElement && focus?.isConnected) focus.focus({preventScroll: true});
}

function morphChildren(node, fresh) {
  const wanted = new Set();
  for (const child of fresh.children) if (child.dataset.key) wanted.add(child.dataset.key);
  const kept = new Map();
  for (const child of [...node.children]) {
    const key = child.dataset.key;
    if (!key) continue;
    if (wanted.has(key)) kept.set(key, child);
    else child.remove();
  }
  let at = node.firstChild;
  for (const next of [...fresh.childNodes]) {
    const key = next.dataset?.key;
    const old = key ? kept.get(key) : at?.dataset?.key ? undefined : at;
    if (old?.nodeName !== next.nodeName) {
      node.insertBefore(next, at);
      continue;
    }
    if (old === at) at = at.nextSibling;
    else node.insertBefore(old, at);
    morph(old, next);
  }
  while (at) {
    const next = at.nextSibling;
    at.remove();
    at = next;
  }
}

function morph(old, next) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== next.data) old.data = next.data;
    return;
  }
  for (const {name} of [...old.attributes]) if (!next.hasAttribute(name) && !(name === 'open')) old.removeAttribute(name);
  for (const {name, value} of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  morphChildren(old, next);
}
