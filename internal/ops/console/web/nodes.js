// The nodes: what each is doing, and how much room it has.

import {h, show} from './dom.js';
import {bytes, many, roughly, span} from './format.js';
import {all, configGroup, problemOf} from './state.js';
import {pageOf} from './health.js';
import {sign} from './signs.js';

export const shows = ['nodes', 'groups', 'health', 'queue', 'now', 'via', 'lost'];

export function draw(state) {
  const nodes = all(state.nodes).filter(node => node.state !== 'removed').sort((a, b) => (b.state === 'down') - (a.state === 'down') || a.id - b.id);
  const up = nodes.filter(node => node.state !== 'down').length;
  show(document.querySelector('#nodes-say'), nodes.length > 0 && !state.lost &&
    (up === nodes.length && up > 1 ? `all ${up} are up` : `${up} of ${nodes.length} ${up === 1 ? 'is' : 'are'} up`));
  show(document.querySelector('#nodes .body'), h('table', {class: 'whole'},
    h('thead', {}, h('tr', {}, ['Node', 'Zone', 'State', 'Leads', 'Replicas', 'CPU', 'Memory', 'Disk', ''].map(title => h('th', {scope: 'col'}, title || h('span', {class: 'unseen'}, 'Why'))))),
    h('tbody', {}, nodes.map(node => row(state, node)))));
}

function row(state, node) {
  const [level, text] = condition(state, node);
  return h('tr', {'data-key': node.id, class: level},
    h('th', {scope: 'row', class: 'name'}, node.http && node.state !== 'down' && node.name !== state.via ? pageOf(node) : node.name),
    h('td', {class: 'name', 'data-title': node.zone && 'Zone'}, node.zone ?? ''),
    h('td', {class: 'is'}, sign(level), text, node.usage && [' ', detail(`uptime ${span(state.now - node.usage.started)}`)]),
    h('td', {'data-title': 'Leads'}, leads(state, node)),
    h('td', {class: 'number', 'data-title': 'Replicas'}, replicas(state, node)),
    h('td', {class: 'usage', 'data-title': 'CPU'}, node.usage ? [`${node.usage.cpu}% `, detail(many(node.usage.cores, 'core'))] : 'unknown'),
    h('td', {class: 'usage', 'data-title': 'Memory'}, node.usage ? [`${bytes(node.usage.memory)} `, detail(`of ${bytes(node.usage.memoryLimit)}`)] : 'unknown'),
    h('td', {class: 'disk', 'data-title': 'Disk'}, disk(state, node), node.stored ? [' ', detail(node.stored < 0 ? 'data unknown' : `${bytes(node.stored)} of data`)] : ''),
    h('td', {}, h('button', {type: 'button', class: 'why', 'data-why': `node=${node.id}`, 'aria-label': `Why is ${node.name} as it is?`}, 'why?')));
}

const detail = text => h('small', {}, text);

// leads names the groups that a node leads, or counts them if there are many.
function leads(state, node) {
  if (node.leaders < 0) return 'unknown';
  return named(all(state.groups).filter(group => group.leader === node.id));
}

// replicas counts the replicas of a node. One that does not answer cannot tell, but its groups know their members.
function replicas(state, node) {
  if (node.replicas >= 0) return String(node.replicas);
  return named(all(state.groups).filter(group => group.replicas?.some(replica => replica.node === node.id)));
}

// named lists groups with the word before their IDs, so that nobody takes an ID for a count.
function named(groups) {
  if (groups.length > 5) return many(groups.length, 'group');
  const ids = groups.map(group => group.id).filter(id => id !== configGroup);
  const parts = ids.length < groups.length ? ['config group'] : [];
  if (ids.length > 0) parts.push(`${ids.length > 1 ? 'groups' : 'group'} ${ids.join(', ')}`);
  return parts.join(', ') || 'none';
}

// condition says what a node is doing, for a person who does not know the words of the project.
export function condition(state, node) {
  const problem = problemOf(state, 'node', node.id);
  if (state.lost && node.name === state.via) return ['problem', 'does not answer'];
  if (node.state === 'removed') return ['cancelled', 'removed'];
  if (node.state === 'down' && state.health.level !== 'problem' && replicas(state, node) === 'none') return [problem?.level ?? 'moving', 'stopped: you may remove it'];
  if (node.maintenance && node.state !== 'draining') {
    const text = `${node.state}, maintenance ends in ${roughly(Math.max(0, node.maintenance - state.now))}`;
    return [node.state === 'down' ? 'problem' : problem?.level ?? 'moving', text];
  }
  switch (node.state === 'draining' && node.replicas === 0 ? 'drained' : node.state) {
    case 'down': return ['problem', `down${node.silent ? ` for ${roughly(state.now - node.silent)}` : ''}${replacement(state, node)}`];
    case 'draining': return state.queue.pause ? ['paused', 'draining, paused'] : [state.queue.cancellation ? 'paused' : 'moving', 'draining'];
    case 'drained': return ['moving', 'empty: you may stop it'];
  }
  if (node.silent) return ['warning', `silent for ${roughly(state.now - node.silent)}`];
  return problem ? [problem.level, 'up, see above'] : ['ok', 'up'];
}

function replacement(state, node) {
  if (!node.replaced) return '';
  return node.replaced > state.now ? `, replicas move in ${span(node.replaced - state.now)}` : ', replicas are being moved';
}

// disk colours the bar only if the judgement of health has a concern about the node's disk space.
function disk(state, {id, disk}) {
  if (!disk?.total) return 'unknown';
  const used = 100 * (1 - disk.free / disk.total);
  const low = state.health.problems?.some(({node, kind}) => node === id && ['DiskSpaceLow', 'DiskFull'].includes(kind));
  return [h('meter', {min: 0, max: 100, high: low ? 1 : 100, value: Math.round(used), 'aria-hidden': 'true'}), ` ${bytes(disk.free)} free`];
}
