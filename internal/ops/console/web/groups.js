// The groups, those in trouble first. There may be 10,000. Then all rows have the same height, and only those in view exist.

import {h, show} from './dom.js';
import {bytes, count} from './format.js';
import {all, configGroup, isUnknown, nodeCalled, nodeName, trouble} from './state.js';
import {sign} from './signs.js';

export const shows = ['groups', 'nodes', 'outdated'];

const rowHeight = 34; // as in page.css
const wholeMax = 200; // groups whose rows all exist, and are as high as their text
const spare = 6; // rows beyond each edge, so that scrolling shows no gap

const body = document.querySelector('#groups .body');
const filter = document.querySelector('#filter');

let state, listed = [];

export function start() {
  filter.addEventListener('input', () => {
    body.scrollTop = 0;
    if (state) draw(state);
  });
  body.addEventListener('scroll', () => requestAnimationFrame(rows), {passive: true});
}

export function draw(next) {
  state = next;
  const groups = all(state.groups).map(group => ({...group, replicas: group.replicas ?? [], trouble: trouble(group)}));
  const broken = groups.filter(group => group.trouble.rank > 1).length;
  listed = groups.filter(matches(filter.value)).sort((a, b) => b.trouble.rank - a.trouble.rank || a.id - b.id);
  show(document.querySelector('#groups-say'), filter.value.trim()
    ? `${count(listed.length)} found`
    : broken ? `${count(broken)} cannot serve` : groups.length ? 'all serve' : !isUnknown(state, 'status') && 'none yet');
  rows();
}

// matches finds groups by number, by a node such as "n2" or "node 2", or by what is wrong with them.
function matches(text) {
  const tests = [...text.matchAll(/(?:(group|node)\s+)?(\S+)/gi)].map(([, kind, word]) => {
    const isNumber = /^\d+$/.test(word);
    const node = (kind ? kind.toLowerCase() === 'node' : !isNumber) ? nodeCalled(state, word) : undefined;
    if (node !== undefined) return group => group.replicas.some(replica => replica.node === node);
    if (kind?.toLowerCase() === 'node') return () => false;
    return group => isNumber ? group.id === Number(word) : /^(group|node)$/i.test(word) || group.trouble.text.includes(word.toLowerCase());
  });
  return group => tests.every(test => test(group));
}

function rows() {
  if (!state) return;
  const whole = listed.length <= wholeMax;
  const from = whole ? 0 : Math.max(0, Math.floor(body.scrollTop / rowHeight) - spare);
  const to = whole ? listed.length : Math.min(listed.length, from + Math.ceil(body.clientHeight / rowHeight) + 2 * spare);
  show(body, h('table', {class: whole ? 'whole' : '', 'aria-rowcount': listed.length + 1},
    h('thead', {}, h('tr', {'aria-rowindex': 1}, ['Group', 'State', 'Leader', 'Other replicas', 'Shards', 'Size'].map(title => h('th', {scope: 'col'}, title)))),
    h('tbody', {}, gap('before', from), listed.slice(from, to).map((group, i) => row(group, from + i + 2)), gap('after', listed.length - to))));
  for (const row of body.querySelectorAll('.gap')) row.firstChild.style.height = `${row.dataset.rows * rowHeight}px`;
}

const gap = (key, rows) => h('tr', {'data-key': key, class: 'gap', 'data-rows': rows, 'aria-hidden': 'true'}, h('td', {colspan: 6}));

function row(group, index) {
  const {level, text} = group.trouble;
  return h('tr', {'data-key': group.id, class: level, 'aria-rowindex': index},
    h('th', {scope: 'row'}, h('button', {type: 'button', class: 'subject', 'data-why': `group=${group.id}`}, String(group.id))),
    h('td', {class: 'is'}, sign(level), text),
    h('td', {class: 'name', 'data-title': 'Leader'}, group.leader ? nodeName(state, group.leader) : 'none'),
    h('td', {class: 'replicas name', 'data-title': 'Other replicas'}, group.replicas.filter(replica => replica.node !== group.leader).map(replica => member(group, replica))),
    h('td', {class: 'number', 'data-title': 'Shards'}, group.id === configGroup ? 'config' : count(group.shards)),
    h('td', {class: 'number', 'data-title': 'Size'}, group.bytes >= 0 ? bytes(group.bytes) : group.shards > 0 && 'unknown'));
}

function member(group, replica) {
  const name = nodeName(state, replica.node);
  // Only a leader knows the lags.
  if (!group.leader && state.nodes[replica.node]?.state !== 'down') return h('span', {}, name, ' ');
  return h('span', {class: replica.lag < 0 && replica.role !== 'learner' ? 'missing' : ''}, name, lag(replica), ' ');
}

function lag({lag, role}) {
  if (lag < 0 && role === 'learner') return ' (being copied)';
  if (lag < 0) return ' (no answer)';
  if (lag > 0) return ` (${count(lag)} behind)`;
  return role === 'learner' ? ' (learns)' : '';
}
