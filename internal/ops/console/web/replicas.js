// The replicas as a picture: one cell each, in a block for each node, and the nodes by zone.

import {h, show} from './dom.js';
import {count, many} from './format.js';
import {all} from './state.js';

export const shows = ['nodes', 'groups', 'queue'];

// kinds has the kinds of cells, in the order in which a block shows them.
const kinds = {leads: 'leads', follows: 'follows', leaves: 'leaves', silent: 'node is down', arrives: 'being copied', expected: 'expected'};

// With few nodes and replicas, a cell is large enough for the number of its group. Otherwise a cell may stand for several
// replicas, so that a block has about cellsMax cells at most.
const roomy = {step: 26, columns: 6, cellsMax: 24, nodesMax: 24, groupMax: 999};
const medium = {step: 11, columns: 12, cellsMax: 72, nodesMax: 40};
const dense = {step: 7, columns: 10, cellsMax: 20};

export function draw(state) {
  const nodes = blocks(state);
  const most = nodes.reduce((most, node) => Math.max(most, node.total), 0);
  const fitsNumbers = most <= roomy.cellsMax && nodes.length <= roomy.nodesMax && Object.keys(state.groups).every(id => id <= roomy.groupMax);
  const scale = fitsNumbers ? roomy : nodes.length <= medium.nodesMax ? medium : dense;
  const unit = Math.max(1, Math.ceil(most / scale.cellsMax));
  for (const node of nodes) node.cells = cellsOf(node, unit);
  const rows = Math.ceil(nodes.reduce((most, node) => Math.max(most, node.cells.length), 1) / scale.columns);
  const label = scale === dense ? shortNames(nodes.map(node => node.name)) : name => name;

  show(document.querySelector('#replicas-say'), nodes.length > 0 && summary(nodes), unit > 1 && `, a cell for every ${count(unit)}`);
  show(document.querySelector('#replicas-legend'), Object.entries(kinds).map(([kind, word]) =>
    h('li', {}, h('svg', {width: 12, height: 12, 'aria-hidden': 'true'}, h('path', {class: kind, d: square(0, 0, 11)})), word)));
  show(document.querySelector('#replicas .body'), h('div', {class: scale === dense ? 'zones dense' : 'zones'},
    byZone(nodes).map(([zone, members], _, zones) => h('div', {'data-key': `zone ${zone}`, class: 'zone'},
      (zone || zones.length > 1) && h('h3', {}, zone ? `zone ${zone}` : 'no zone'),
      h('ul', {}, members.map(node => nodeView(node, label(node.name), scale, rows)))))));
}

const byName = new Intl.Collator('en', {numeric: true});

// blocks lists the nodes by name, each with the IDs of its groups by kind of cell.
function blocks(state) {
  const nodes = new Map(all(state.nodes).filter(node => node.state !== 'removed').map(node =>
    [node.id, {...node, groups: Object.fromEntries(Object.keys(kinds).map(kind => [kind, []])), held: 0}]));
  for (const [id, group] of Object.entries(state.groups)) {
    for (const replica of group.replicas ?? []) {
      const node = nodes.get(replica.node);
      if (!node) continue;
      node.groups[kindOf(node, group, replica)].push(id);
      if (replica.role !== 'learner') node.held++;
    }
  }
  for (const node of nodes.values()) {
    node.groups.expected = Array(state.queue.expected?.[node.id] ?? 0).fill('');
    node.total = Object.values(node.groups).reduce((sum, ids) => sum + ids.length, 0);
  }
  return [...nodes.values()].sort((a, b) => byName.compare(a.name, b.name));
}

function kindOf(node, group, replica) {
  if (replica.role === 'learner') return 'arrives';
  if (node.state === 'down') return 'silent';
  if (node.state === 'draining') return 'leaves';
  return group.leader === node.id ? 'leads' : 'follows';
}

// cellsOf rounds up for each kind, so that a single replica that arrives or leaves is never hidden.
const cellsOf = (node, unit) => Object.entries(node.groups).flatMap(([kind, ids]) => ids.filter((_, i) => i % unit === 0).map(id => ({kind, id})));

function summary(nodes) {
  const held = nodes.map(node => node.held), [least, most] = [Math.min(...held), Math.max(...held)];
  return `${count(held.reduce((a, b) => a + b))} on ${many(nodes.length, 'node')}, ${least === most ? count(most) : `${count(least)} to ${count(most)}`} on each`;
}

function byZone(nodes) {
  const zones = new Map();
  for (const node of nodes) zones.set(node.zone ?? '', [...zones.get(node.zone ?? '') ?? [], node]);
  return [...zones].sort(([a], [b]) => a.localeCompare(b));
}

// shortNames returns a function that drops the words with which all names begin and end, such as their domain.
function shortNames(names) {
  const words = name => name.split(/(?=[-._])/), lists = names.map(words);
  const shortest = Math.min(...lists.map(list => list.length));
  const isShared = i => lists.every(list => list.at(i) === lists[0].at(i));
  let [front, back] = [0, 0];
  while (front + 1 < shortest && isShared(front)) front++;
  if (front > 0 && /^[-._]\d+$/.test(lists[0][front])) front--; // a bare number would look like the ID of the node
  while (front + back + 1 < shortest && isShared(-1 - back)) back++;
  return name => words(name).slice(front, back ? -back : undefined).join('').replace(/^[-._]/, '');
}

const square = (x, y, size) => `M${x + .5} ${y + .5}h${size}v${size}h${-size}z`;

// nodeView draws all cells of a kind as one path, because a cluster may have 30,000 replicas.
function nodeView(node, label, scale, rows) {
  const {step, columns} = scale, size = step - (scale === roomy ? 4 : 2);
  const cells = node.cells.map((cell, i) => ({...cell, x: i % columns * step, y: Math.floor(i / columns) * step}));
  const path = kind => cells.filter(cell => cell.kind === kind).map(({x, y}) => square(x, y, size)).join('');
  const description = `${node.name}: ${caption(node)}`;
  return h('li', {'data-key': node.id, class: ['down', 'draining'].includes(node.state) ? node.state : node.groups.arrives.length > 0 && 'receiving'},
    h('button', {type: 'button', 'data-why': `node=${node.id}`, title: description, 'aria-label': description},
      h('b', {}, label),
      h('svg', {width: columns * step, height: rows * step, 'aria-hidden': 'true'},
        Object.keys(kinds).filter(kind => node.groups[kind].length > 0).map(kind => h('path', {class: kind, d: path(kind)})),
        scale === roomy && cells.map(({kind, id, x, y}) => h('text', {class: kind, x: x + size / 2 + .5, y: y + size / 2 + 4.5}, id))),
      scale !== dense && h('small', {}, caption(node))));
}

function caption({held, state, groups: {arrives, expected}}) {
  return [many(held, 'replica'), state !== 'up' && state, arrives.length > 0 && `${count(arrives.length)} being copied`,
    expected.length > 0 && `${count(expected.length)} expected`].filter(Boolean).join(', ');
}
