// Tells what the cluster knows about one shard, group, node or decision: how it is now, and why.

import {h, show} from './dom.js';
import {ago, count, many, moment} from './format.js';
import {all, nodeName, trouble, underWay} from './state.js';
import {command} from './copy.js';
import {condition} from './nodes.js';
import {outcome} from './moves.js';
import {keyView, rates} from './hot.js';

export const shows = ['nodes', 'groups', 'shards', 'loads', 'moves'];

const panel = document.querySelector('#why');
let about, answer, opener, asked = 0;

export function start() {
  document.addEventListener('keydown', event => { if (event.key === 'Escape' && about) close(); });
  panel.addEventListener('click', event => { if (event.target.closest('.close')) close(); });
}

// open shows a subject such as "shard=7".
export async function open(subject, state) {
  if (!about) opener = document.activeElement;
  about = subject;
  answer = undefined;
  panel.hidden = false;
  draw(state);
  panel.querySelector('h2').focus();
  const mine = ++asked;
  const got = await ask(subject);
  if (mine !== asked || !about) return;
  answer = got;
  draw(state);
}

function close() {
  about = undefined;
  panel.hidden = true;
  opener?.focus();
}

async function ask(subject) {
  try {
    const response = await fetch(`console/why?${subject}`);
    if (response.ok) return await response.json();
    return {error: (await response.text()).slice(0, 500) || response.statusText};
  } catch {
    return {error: 'The node does not answer.'};
  }
}

let latest;

export function draw(state = latest) {
  latest = state;
  if (!about) return;
  const [kind, id] = about.split('=');
  const title = kind === 'node' ? nodeName(state, id) : `${kind[0].toUpperCase()}${kind.slice(1)} ${id}`;
  show(panel,
    h('div', {class: 'head'}, h('h2', {id: 'why-title', tabindex: -1}, title), h('button', {type: 'button', class: 'close'}, 'Close')),
    h('div', {class: 'body'},
      now[kind]?.(state, Number(id)),
      h('h3', {}, 'Why'),
      !answer ? h('p', {class: 'calm'}, 'Asking the cluster') : answer.error ? h('p', {role: 'alert'}, answer.error) : explanation(state, answer),
      h('p', {class: 'calm'}, 'The same in a terminal:'), command(`flotilla explain ${kind} ${id}`)));
}

// now says how things are at this moment.
const now = {
  shard(state, id) {
    const load = state.loads[id];
    const moves = all(state.moves).filter(move => move.shard === id).reverse();
    return [
      h('p', {}, `Group ${state.shards[id]} serves it: ${rates(load)}.`),
      (load?.keys ?? []).map(keyView),
      moves.slice(0, 3).map(move => h('p', {class: 'move'},
        h('b', {}, underWay(move) ? `It is moving from group ${move.from} to group ${move.to}: ` : `Group ${move.from} → ${move.to}, ${ago(move.ended, state.now)}: `, move.reason), h('br'), outcome(move))),
    ];
  },
  group(state, id) {
    const group = state.groups[id];
    if (!group) return h('p', {}, 'It does not exist any more.');
    return h('p', {}, `State: ${trouble(group).text}. `, group.leader ? `${nodeName(state, group.leader)} leads it. ` : '', id !== 1 && `It has ${many(group.shards, 'shard')}.`);
  },
  node(state, id) {
    const node = state.nodes[id];
    if (!node) return h('p', {}, 'It does not exist any more.');
    const numbers = node.leaders >= 0 && node.replicas >= 0 && `. It leads ${many(node.leaders, 'group')} and has ${many(node.replicas, 'replica')}`;
    return h('p', {}, `It is ${condition(state, node)[1]}`, numbers, '.');
  },
};

function explanation(state, x) {
  return [
    x.facts?.length > 0 && h('ul', {class: 'facts'}, x.facts.map(fact => h('li', {}, fact))),
    x.candidates?.length > 0 && h('ul', {class: 'candidates'}, x.candidates.map(candidate)),
    x.events?.length > 0 && h('details', {}, h('summary', {}, `History (${count(x.events.length)})`),
      h('ol', {}, x.events.toReversed().map(event => h('li', {}, h('time', {}, moment(Date.parse(event.time), state.now)), ' ', event.reason, event.user ? ` (ordered by the user ${event.user})` : '')))),
    (x.parts ?? []).map(part => h('details', {}, h('summary', {}, `At that time, ${part.subject}`), explanation(state, part))),
  ];
}

function candidate({id, name, chosen, for: pro = [], against = []}) {
  return h('li', {class: chosen ? 'chosen' : ''}, h('b', {}, name || `group ${id}`), chosen && ' (chosen)',
    h('ul', {}, pro.map(text => h('li', {class: 'pro'}, text)), against.map(text => h('li', {class: 'con'}, text))));
}
